//! The admin port beyond loopback: open probes without details, and a token for everything else.

use std::fs::{self, File};
use std::process::Stdio;

use crate::support::{LOCKGATE, Running, Scratch, begin, bound_arg, may_mount, wait_until};

const TOKEN: &str = "0123456789abcdef-token";
const WITH_TOKEN: (&str, &str) = ("LOCKGATE_ADMIN_TOKEN_FILE", "token");

/// A broker whose admin port binds all addresses of a private network namespace.
struct Exposed {
    server: Running,
    scratch: Scratch,
}

impl Exposed {
    fn start(settings: &[(&str, &str)]) -> Self {
        let scratch = Scratch::new();
        fs::write(scratch.file("token"), format!("\u{feff}{TOKEN}\r\n")).unwrap();
        let mut command = scratch.program("unshare");
        command.args(["--net", "sh", "-c", "ip link set lo up && exec \"$@\"", "sh", LOCKGATE, "server"]);
        command.args(["--data-dir", "data", "--admin", "0.0.0.0:7480"]).env("LOCKGATE_SHARDS_COUNT", "1");
        command.envs(settings.iter().copied()).stdout(File::create(scratch.file("out")).unwrap());
        let server = Running(command.stderr(Stdio::inherit()).spawn().unwrap());
        wait_until("the broker is ready", || fs::read_to_string(scratch.file("out")).unwrap().contains("is ready"));
        Self { server, scratch }
    }

    /// Requests a path under a service's host name, as a kubelet or Prometheus may.
    fn get(&self, path: &str, token: Option<&str>) -> (u16, String) {
        let mut curl = self.scratch.program("nsenter");
        curl.args(["--net", "--target", &self.server.0.id().to_string(), "curl", "-s", "--noproxy", "*"]);
        curl.args(["--max-time", &bound_arg(20), "-w", "%{http_code}", "-H", "Host: broker.example"]);
        curl.args(token.iter().flat_map(|token| ["--oauth2-bearer", token]));
        let output = curl.arg(format!("http://127.0.0.1:7480{path}")).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let (body, status) = text.split_at(text.len() - 3);
        (status.parse().unwrap(), body.to_owned())
    }
}

#[test]
fn an_exposed_admin_port_serves_only_bare_probes_without_the_token() {
    if !may_mount("an admin port in a network namespace") {
        return;
    }
    for (settings, metrics) in [(&[][..], 401), (&[WITH_TOKEN], 401), (&[("LOCKGATE_ADMIN_PUBLIC_METRICS", "on")], 200)]
    {
        let broker = Exposed::start(settings);
        for token in [None, Some("0123456789abcdef-wrong")] {
            assert_eq!(broker.get("/v1/system/live", token), (200, r#"{"live":true}"#.into()));
            assert_eq!(broker.get("/v1/system/ready", token), (200, r#"{"ready":true}"#.into()));
            assert_eq!(broker.get("/v1/system/starting", token), (200, r#"{"starting":false}"#.into()));
            assert_eq!(broker.get("/metrics", token).0, metrics, "{settings:?}");
            let (status, body) = broker.get("/v1/events", token);
            assert!(status == 401 && body.contains("admin.token_file"), "{status} {body}");
        }
        if settings == [WITH_TOKEN] {
            assert!(broker.get("/metrics", Some(TOKEN)).1.contains("lockgate_ready 1"));
            assert!(broker.get("/v1/system/ready", Some(TOKEN)).1.contains(r#""impaired":[]"#));
        }
    }
}

#[test]
fn an_admin_token_is_validated_at_startup_and_also_applies_on_loopback() {
    let scratch = Scratch::new();
    fs::write(scratch.file("token"), "short\n").unwrap();
    let (status, log) = begin(&scratch, &[WITH_TOKEN]).outcome().err().unwrap();
    assert!(status.code() == Some(1) && log.contains("at least 16 ASCII characters"), "{log}");
    assert!(!scratch.file("data").exists());
    fs::write(scratch.file("token"), TOKEN).unwrap();
    let broker = scratch.broker_with(&[WITH_TOKEN]);
    assert_eq!((broker.get("/metrics").0, broker.get("/v1/system/ready").0), (401, 200));
}
