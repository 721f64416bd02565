//! What `flowstone format` and `flowstone info` ask of a node's file.

use std::fs;
use std::path::Path;
use std::process::Command;

/// As with Kafka, only the service may have the `KAFKA_OPTS` with the JAAS file.
#[test]
fn format_needs_no_jaas_file_but_info_does() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("jaas-{}", std::process::id()));
    let (file, jaas) = (dir.join("server.properties"), dir.join("jaas.conf"));
    let properties = format!(
        "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@localhost:9093\n\
         listeners=SASL_PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\ncontroller.listener.names=CONTROLLER\n\
         listener.security.protocol.map=SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\n\
         inter.broker.listener.name=SASL_PLAINTEXT\nsasl.enabled.mechanisms=PLAIN\n\
         sasl.mechanism.inter.broker.protocol=PLAIN\nlog.dirs={}/data\n",
        dir.display()
    );
    let section = "KafkaServer { org.apache.kafka.common.security.plain.PlainLoginModule required \
                   username=\"a\" password=\"b\" user_a=\"b\"; };";
    fs::create_dir_all(&dir).unwrap();
    fs::write(&file, properties).unwrap();
    fs::write(&jaas, section).unwrap();
    let run = |args: &[&str], options: &str| {
        let mut tool = Command::new(env!("CARGO_BIN_EXE_flowstone"));
        let done =
            tool.args(args).arg("-c").arg(&file).env("KAFKA_OPTS", options).output().unwrap();
        if done.status.success() { Ok(()) } else { Err(String::from_utf8(done.stderr).unwrap()) }
    };
    assert_eq!(run(&["format", "-t", "MkU3OEVBNTcwNTJENDM2Qg"], ""), Ok(()));
    let why = run(&["info"], "").unwrap_err();
    assert!(why.contains("has PLAIN, but no JAAS line"), "{why}");
    let options = format!("-Djava.security.auth.login.config={}", jaas.display());
    assert_eq!(run(&["info"], &options), Ok(()));
    fs::remove_dir_all(&dir).unwrap();
}
