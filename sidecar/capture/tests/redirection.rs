//! The rules in a kernel: two network namespaces stand for a pod and its node. Needs root and the program `ip`.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, id};
use std::thread;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::{setsockopt, sockopt};
use nix::unistd::{Uid, setfsuid};
use socket2::{Domain, SockRef, Socket, Type};
use tombolo_capture::{Exclusions, KernelSupport, load, load_for_running_pod, load_once, unload};
use tombolo_clusterset::mesh::{
    ACCEPT_PRIORITY, INBOUND_PORT, OUTBOUND_PORT, REFUSE_PRIORITY, SIDECAR_UID, SWAP_PORT_MASK, SWAP_PRIORITY,
};

const APPLICATION_UID: u32 = 1000;

/// A network namespace. The kernel removes it with the last file and thread that refer to it.
struct Namespace(File);

impl Namespace {
    fn new() -> Self {
        let create = || {
            unshare(CloneFlags::CLONE_NEWNET).expect("a network namespace needs root");
            File::open("/proc/thread-self/ns/net").unwrap()
        };
        let namespace = Self(thread::spawn(create).join().unwrap());
        namespace.ip("link set lo up");
        namespace
    }

    /// Runs `work` on a new thread in the namespace.
    fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let enter = || {
            setns(&self.0, CloneFlags::CLONE_NEWNET).unwrap();
            work()
        };
        thread::scope(|scope| scope.spawn(enter).join().unwrap())
    }

    fn ip(&self, arguments: &str) {
        let status = self.within(|| Command::new("ip").args(arguments.split(' ')).status());
        assert!(status.unwrap().success(), "ip {arguments}");
    }

    /// Answers each connection to `address` with `name`, and with the original destination if it was redirected.
    fn serve(&self, name: &'static str, address: &str) {
        let listener = self.within(|| TcpListener::bind(address).unwrap());
        thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                let socket = SockRef::from(&stream);
                let original = socket.original_dst_v4().or_else(|_| socket.original_dst_v6());
                let original = original.ok().and_then(|address| address.as_socket());
                let answer = match original.filter(|original| !same(*original, stream.local_addr().unwrap()))
                {
                    Some(original) => format!("{name} for {original}"),
                    None => name.to_owned(),
                };
                stream.write_all(answer.as_bytes()).unwrap();
            }
        });
    }

    /// Connects from `source` to `to`. The socket belongs to `user`, and has `priority`.
    fn connect(
        &self,
        user: u32,
        priority: u8,
        source: SocketAddr,
        to: SocketAddr,
    ) -> std::io::Result<TcpStream> {
        self.within(|| {
            // It concerns only this thread.
            setfsuid(Uid::from_raw(user));
            let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
            setsockopt(&socket, sockopt::Priority, &priority.into())?;
            socket.bind(&source.into())?;
            socket.connect(&to.into())?;
            Ok(socket.into())
        })
    }

    /// Connects as `user` and returns the answer of the server.
    fn call(&self, user: u32, address: &str) -> Result<String, String> {
        let address: SocketAddr = address.parse().unwrap();
        let host = address.ip().to_string();
        let port = address.port().to_string();
        let connect = ["-c", r#"exec cat < "/dev/tcp/$0/$1""#, &host, &port];
        let output = self.within(|| Command::new("bash").uid(user).args(connect).output().unwrap());
        match output.status.success() {
            true => Ok(String::from_utf8(output.stdout).unwrap()),
            false => Err(String::from_utf8(output.stderr).unwrap()),
        }
    }
}

/// Listeners for both families return IPv4 addresses in their mapped form.
fn same(one: SocketAddr, other: SocketAddr) -> bool {
    (one.ip().to_canonical(), one.port()) == (other.ip().to_canonical(), other.port())
}

/// A pod with an application on port 8080 and a sidecar, and a node with servers on ports 80 and 25.
fn pod_and_node() -> (Namespace, Namespace) {
    let pod = Namespace::new();
    let node = Namespace::new();
    let node_path = format!("/proc/{}/fd/{}", id(), node.0.as_raw_fd());
    pod.ip(&format!(
        "link add eth0 type veth peer name pod netns {node_path}"
    ));
    for (namespace, device, host) in [(&pod, "eth0", 2), (&node, "pod", 1)] {
        namespace.ip(&format!("address add 10.9.0.{host}/24 dev {device}"));
        namespace.ip(&format!("address add fd09::{host}/64 dev {device} nodad"));
        namespace.ip(&format!("link set {device} up"));
    }
    pod.ip("route add default via 10.9.0.1");
    pod.ip("-6 route add default via fd09::1");
    pod.serve("application", "[::]:8080");
    pod.serve("outbound", &format!("[::]:{OUTBOUND_PORT}"));
    pod.serve("inbound", &format!("[::]:{INBOUND_PORT}"));
    node.serve("node", "[::]:80");
    node.serve("node", "[::]:25");
    (pod, node)
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn outgoing_connections_reach_the_sidecar_with_their_destination() {
    let (pod, _node) = pod_and_node();
    let exclusions = Exclusions {
        outbound_ports: "25".parse().unwrap(),
        outbound_ranges: "10.9.0.0/31, fd09::1".parse().unwrap(),
        ..Exclusions::default()
    };
    let check = |user, address: &str, expected: &str| {
        assert_eq!(
            pod.call(user, address),
            Ok(expected.to_owned()),
            "user {user} to {address}"
        );
    };
    let application = APPLICATION_UID;
    let sidecar = SIDECAR_UID;
    check(application, "10.9.0.1:80", "node");
    assert_eq!(
        pod.within(|| load(&Exclusions::default())).unwrap(),
        KernelSupport::default()
    );
    for address in [
        "10.9.0.1:80",
        "[fd09::1]:80",
        "192.0.2.7:443",
        "[2001:db8::7]:443",
        "10.9.0.2:8080",
    ] {
        check(application, address, &format!("outbound for {address}"));
    }
    for address in ["10.9.0.1:80", "[fd09::1]:80"] {
        check(sidecar, address, "node");
    }
    for address in ["127.0.0.1:8080", "[::1]:8080"] {
        check(application, address, "application");
    }
    // The sidecar's way to the application.
    for address in ["10.9.0.2:8080", "[fd09::2]:8080", "127.0.0.1:8080"] {
        check(sidecar, address, "application");
    }

    pod.within(|| load(&exclusions)).unwrap();
    for address in ["10.9.0.1:80", "[fd09::1]:80", "10.9.0.1:25"] {
        check(application, address, "node");
    }
    check(application, "10.9.0.2:8080", "outbound for 10.9.0.2:8080");
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn incoming_connections_reach_the_sidecar_if_the_application_listens() {
    let (pod, node) = pod_and_node();
    pod.serve("own", "[::]:7448");
    pod.serve("local", "127.0.0.1:9000");
    pod.within(|| load(&Exclusions::default())).unwrap();
    let call = |address: &str| node.call(APPLICATION_UID, address);
    for host in ["10.9.0.2", "[fd09::2]"] {
        let application = format!("{host}:8080");
        assert_eq!(call(&application), Ok(format!("inbound for {application}")));
        assert_eq!(call(&format!("{host}:7448")), Ok("own".to_owned()));
        for closed in [8081, 9000] {
            let error = call(&format!("{host}:{closed}")).unwrap_err();
            assert!(error.contains("Connection refused"), "{host}:{closed}: {error}");
        }
    }

    let exclusions = Exclusions {
        inbound_ports: "8000-8080".parse().unwrap(),
        ..Exclusions::default()
    };
    pod.within(|| load(&exclusions)).unwrap();
    assert_eq!(call("10.9.0.2:8080"), Ok("application".to_owned()));
}

fn read(mut stream: TcpStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn the_application_sees_its_caller_and_no_source_port_passes_the_sidecar_by() {
    let (pod, node) = pod_and_node();
    let application = pod.within(|| TcpListener::bind("[::]:5432").unwrap());
    pod.within(|| load(&Exclusions::default())).unwrap();
    for addresses in [["10.9.0.2", "10.9.0.1"], ["fd09::2", "fd09::1"]] {
        let [own, caller] = addresses.map(|text| text.parse::<IpAddr>().unwrap());
        let source = SocketAddr::new(own, 0);
        let called = SocketAddr::new(own, 5432);
        let disguise = SocketAddr::new(caller, 5432 ^ SWAP_PORT_MASK);
        let sidecar = pod.connect(SIDECAR_UID, SWAP_PRIORITY, source, disguise).unwrap();
        let (accepted, seen) = application.accept().unwrap();
        assert!(same(accepted.local_addr().unwrap(), called));
        assert_eq!(seen.ip().to_canonical(), caller);

        // The application closes first, so its socket stays in TIME_WAIT.
        drop(accepted);
        assert_eq!(read(sidecar), "");
        let real = node
            .connect(0, 0, SocketAddr::new(caller, seen.port()), called)
            .unwrap();
        real.set_read_timeout(Some(std::time::Duration::from_secs(10)))
            .unwrap();
        assert_eq!(read(real), format!("inbound for {called}"));

        let other = pod
            .connect(APPLICATION_UID, SWAP_PRIORITY, source, disguise)
            .unwrap();
        assert_eq!(
            read(other),
            format!("outbound for {disguise}"),
            "only the sidecar can swap"
        );
    }
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn loading_again_replaces_the_rules_unless_they_load_once() {
    let pod = Namespace::new();
    let longest = vec!["1-2"; 64].join(",");
    let exclusions = Exclusions {
        outbound_ports: longest.parse().unwrap(),
        inbound_ports: longest.parse().unwrap(),
        outbound_ranges: vec!["fd00::/8"; 64].join(",").parse().unwrap(),
    };
    let rules = || {
        let listing = pod.within(|| Command::new("nft").args(["list", "ruleset"]).output());
        String::from_utf8(listing.unwrap().stdout).unwrap()
    };
    let loaded = pod.within(|| load_once(&Exclusions::default())).unwrap();
    assert_eq!(loaded, Some(KernelSupport::default()));
    let first = rules();
    assert_eq!(pod.within(|| load_once(&exclusions)).unwrap(), None);
    assert_eq!(rules(), first);
    assert!(first.contains("socket transparent <= 1"), "{first}");
    pod.within(|| load(&exclusions)).unwrap();
    assert_ne!(rules(), first);
    pod.within(|| load(&Exclusions::default())).unwrap();
    assert_eq!(rules(), first);
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn the_sidecar_lets_the_rules_refuse_one_destination() {
    let (pod, _node) = pod_and_node();
    pod.within(|| load(&Exclusions::default())).unwrap();

    for [any, refused, other] in [
        ["0.0.0.0:0", "10.9.0.1:80", "10.9.0.1:25"],
        ["[::]:0", "[fd09::1]:80", "[fd09::1]:25"],
    ] {
        let dial = |user, priority| {
            pod.connect(user, priority, any.parse().unwrap(), refused.parse().unwrap())
                .map(read)
                .map_err(|error| error.kind())
        };
        let accepted = Ok(format!("outbound for {refused}"));
        let refusal = Err(std::io::ErrorKind::ConnectionRefused);

        assert_eq!(dial(APPLICATION_UID, REFUSE_PRIORITY), accepted);
        assert_eq!(dial(APPLICATION_UID, 0), accepted);

        assert_eq!(dial(SIDECAR_UID, REFUSE_PRIORITY), refusal);
        assert_eq!(dial(APPLICATION_UID, 0), refusal);
        assert_eq!(dial(SIDECAR_UID, 0), Ok("node".to_owned()), "probes pass");
        assert_eq!(
            pod.call(APPLICATION_UID, other),
            Ok(format!("outbound for {other}"))
        );

        assert_eq!(dial(SIDECAR_UID, ACCEPT_PRIORITY), refusal);
        assert_eq!(dial(APPLICATION_UID, 0), accepted);
    }
}

fn exchange_a_byte(ends: &[TcpStream; 2]) {
    for (mut from, mut to) in [(&ends[0], &ends[1]), (&ends[1], &ends[0])] {
        to.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        from.write_all(&[1]).unwrap();
        to.read_exact(&mut [0]).unwrap();
    }
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn a_running_pod_keeps_its_connections_when_it_joins_and_leaves() {
    let (pod, node) = pod_and_node();
    let open =
        [(&pod, &node, "10.9.0.1:5432"), (&node, &pod, "[fd09::2]:5432")].map(|(from, to, address)| {
            let listener = to.within(|| TcpListener::bind(address).unwrap());
            [
                from.within(|| TcpStream::connect(address).unwrap()),
                listener.accept().unwrap().0,
            ]
        });
    let check = |outgoing: &str, incoming: &str| {
        open.iter().for_each(exchange_a_byte);
        assert!(
            pod.call(APPLICATION_UID, "10.9.0.1:80")
                .unwrap()
                .starts_with(outgoing)
        );
        assert!(
            pod.call(APPLICATION_UID, "[fd09::1]:80")
                .unwrap()
                .starts_with(outgoing)
        );
        assert!(node.call(0, "10.9.0.2:8080").unwrap().starts_with(incoming));
        assert_eq!(
            pod.call(APPLICATION_UID, "127.0.0.1:8080").unwrap(),
            "application"
        );
    };

    pod.within(|| load_for_running_pod(&Exclusions::default()))
        .unwrap();
    check("outbound", "inbound");
    pod.within(|| load_for_running_pod(&Exclusions::everything()))
        .unwrap();
    check("node", "application");
    pod.within(|| load_for_running_pod(&Exclusions::default()).and_then(|_| unload()))
        .unwrap();
    check("node", "application");
}

#[test]
#[ignore = "needs root; `make system` runs it"]
#[expect(clippy::disallowed_methods, reason = "it waits for the real kernel")]
fn a_new_connection_cannot_use_the_ports_of_an_earlier_one_to_pass_the_sidecar_by() {
    let (pod, node) = pod_and_node();
    let to: SocketAddr = "10.9.0.2:5432".parse().unwrap();
    let listener = pod.within(|| TcpListener::bind(to).unwrap());
    let connect = || {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&SocketAddr::from(([10, 9, 0, 1], 40_000)).into())?;
        socket.connect_timeout(&to.into(), Duration::from_millis(500))?;
        std::io::Result::Ok(TcpStream::from(socket))
    };
    let earlier = [node.within(connect).unwrap(), listener.accept().unwrap().0];
    pod.within(|| load_for_running_pod(&Exclusions::default()))
        .unwrap();
    exchange_a_byte(&earlier);

    // Both ends vanish without a packet, so the kernel still tracks the connection.
    for end in earlier {
        setsockopt(&end, sockopt::TcpRepair, &1).unwrap();
    }

    // A process that another test starts holds copies of these sockets until its `exec`.
    let deadline = Instant::now() + Duration::from_secs(5);
    let failure = std::iter::repeat_with(|| node.within(connect).unwrap_err().kind())
        .find(|kind| *kind != std::io::ErrorKind::AddrInUse || Instant::now() >= deadline);
    assert_eq!(failure, Some(std::io::ErrorKind::TimedOut));
}
