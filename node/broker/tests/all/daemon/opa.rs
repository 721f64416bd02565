//! A server that answers as OPA does, by a function of the test.

use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

/// The key that lets a policy decide.
pub const OPA: &str = "authorizer.class.name=org.openpolicyagent.kafka.OpaAuthorizer";

/// Status and body of a response. `None` closes the connection.
pub type Answer = Option<(u16, String)>;

/// The response with this decision.
pub fn decision(allows: bool) -> (u16, String) {
    (200, format!("{{\"result\":{allows}}}"))
}

/// Serves until the test ends. `answer` gets the input document. Returns the setting of the URL.
pub fn serve(answer: impl Fn(&Value) -> Answer + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let answer = Arc::new(answer);
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let answer = Arc::clone(&answer);
            thread::spawn(move || talk(&stream, &*answer));
        }
    });
    format!("opa.authorizer.url=http://{address}/v1/data/kafka/authz/allow")
}

fn talk(mut stream: &TcpStream, answer: &impl Fn(&Value) -> Answer) -> Option<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let lines = reader.by_ref().lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert_eq!(head.first()?, "POST /v1/data/kafka/authz/allow HTTP/1.1");
        let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: "))?;
        let mut body = vec![0; length.parse().unwrap()];
        reader.read_exact(&mut body).ok()?;
        let (status, body) = answer(&serde_json::from_slice::<Value>(&body).unwrap()["input"])?;
        let response =
            format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes()).ok()?;
    }
}
