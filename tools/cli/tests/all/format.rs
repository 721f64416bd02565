//! What `flowstone format` and `flowstone info` ask of a node's file.

use std::fs;
use std::path::Path;
use std::process::Command;

/// As with Kafka, only the service may have the `KAFKA_OPTS` with the JAAS file.
#[test]
fn format_needs_no_jaas_file_but_info_does() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("jaas-{}", std::process::id()));
    let file = dir.join("server.properties");
    let jaas = dir.join("jaas.conf");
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

/// A start refuses both.
#[test]
fn info_refuses_a_directory_whose_id_is_missing_or_copied() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("ids-{}", std::process::id()));
    let properties = "process.roles=broker\nnode.id=1\ncontroller.quorum.voters=9@localhost:9093\n\
                      controller.listener.names=CONTROLLER\nlog.dirs=a,b\n";
    let meta = "version=1\nnode.id=1\ncluster.id=MkU3OEVBNTcwNTJENDM2Qg\n";
    let with_id = format!("{meta}directory.id=JEXY6aqzQY-32P5TStzaFg\n");
    for (second, problem) in [(meta, "has no directory.id"), (&with_id, "same directory.id as a")] {
        for (name, text) in [("a", with_id.as_str()), ("b", second)] {
            fs::create_dir_all(dir.join(name)).unwrap();
            fs::write(dir.join(name).join("meta.properties"), text).unwrap();
        }
        fs::write(dir.join("server.properties"), properties).unwrap();
        let mut tool = Command::new(env!("CARGO_BIN_EXE_flowstone"));
        let done =
            tool.args(["info", "-c", "server.properties"]).current_dir(&dir).output().unwrap();
        let table = String::from_utf8_lossy(&done.stdout);
        assert!(!done.status.success() && table.contains(problem), "{done:?}");
    }
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn info_warns_of_a_cpu_that_it_may_not_use() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("cpus-{}", std::process::id()));
    let properties = "process.roles=broker\nnode.id=1\ncontroller.quorum.voters=9@localhost:9093\n\
                      controller.listener.names=CONTROLLER\nlog.dirs=a\nflowstone.cpus=60000\n";
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("server.properties"), properties).unwrap();
    let mut tool = Command::new(env!("CARGO_BIN_EXE_flowstone"));
    let done = tool.args(["info", "-c", "server.properties"]).current_dir(&dir).output().unwrap();
    assert!(String::from_utf8_lossy(&done.stderr).contains("may not run on CPU 60000"), "{done:?}");
    fs::remove_dir_all(&dir).unwrap();
}
