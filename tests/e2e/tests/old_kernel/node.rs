//! A node without a kubelet: containerd, and pods that are made by hand.

use std::fs;
use std::net::Ipv4Addr;
use std::process::{Command, Output, Stdio};

use tombolo_test_support::{HANG_LIMIT, Running, binary, within};

/// The address of the node, which all pods can reach.
pub(crate) const NODE: Ipv4Addr = Ipv4Addr::new(10, 9, 0, 1);

/// The profile that containerd gives to the containers of Kubernetes.
pub(crate) const PROFILE: &str = "cri-containerd.apparmor.d";

/// The root of all containers.
const ROOT: &str = "/run/root";

#[derive(Debug)]
pub(crate) struct Node {
    _containerd: Running,
}

impl Node {
    pub(crate) fn start() -> Self {
        shell(&format!(
            "ip address add {NODE}/32 dev lo
             mkdir -p {ROOT}/usr {ROOT}/etc {ROOT}/run {ROOT}/var
             for folder in bin sbin lib lib64; do ln -s usr/$folder {ROOT}/$folder; done
             ln -s /run {ROOT}/var/run
             touch {ROOT}/etc/resolv.conf {ROOT}/etc/hosts {ROOT}/tombolo
             echo 'version = 2\ndisabled_plugins = [\"io.containerd.grpc.v1.cri\"]' > /run/containerd.toml"
        ));

        let mut containerd = Command::new("containerd");
        containerd.args([
            "--config=/run/containerd.toml",
            "--root=/run/containerd-root",
            "--log-level=warn",
        ]);
        let containerd = Running::start(&mut containerd);
        within(HANG_LIMIT, "containerd answers", || {
            succeeded(try_shell("ctr version"))
        });

        Self {
            _containerd: containerd,
        }
    }

    /// Makes the network namespace of a pod, as a CNI plugin does.
    pub(crate) fn add_network(&self, pod: &str, address: Ipv4Addr) {
        shell(&format!(
            "ip netns add {pod}
             ip link add {pod} type veth peer name eth0 netns {pod}
             ip link set {pod} up
             ip route add {address} dev {pod}
             ip -n {pod} link set lo up
             ip -n {pod} link set eth0 up
             ip -n {pod} address add {address}/32 dev eth0
             ip -n {pod} route add default via {NODE} dev eth0 onlink"
        ));
    }

    /// Starts the container `name` in the network of `pod`. It has the programs of this machine, and `/tombolo`.
    pub(crate) fn run(&self, name: &str, pod: &str, options: &str, command: &str) -> Running {
        let script = format!(
            "exec ctr run --rm --seccomp --read-only --env PATH=/usr/bin --with-ns network:/run/netns/{pod} {} {} {options} \
             --rootfs {ROOT} {name} {command}",
            mount("/usr", "/usr", "ro"),
            mount(&binary().to_string_lossy(), "/tombolo", "ro"),
        );
        let mut ctr = Command::new("sh");
        let container = Running::start(ctr.args(["-c", &script]).stdin(Stdio::null()));

        within(HANG_LIMIT, "the container runs", || self.process_id(name));
        container
    }

    /// The content of a file in `/proc` of the container's first process.
    pub(crate) fn process_file(&self, container: &str, file: &str) -> String {
        let id = self.process_id(container).expect("the container runs");
        fs::read_to_string(format!("/proc/{id}/{file}")).expect("the process exists")
    }

    pub(crate) fn exec(&self, container: &str, command: &str) -> Output {
        try_shell(&format!("ctr task exec --exec-id $$ {container} {command}"))
    }

    pub(crate) fn kill(&self, container: &str) {
        shell(&format!("ctr task kill --signal KILL {container}"));
    }

    fn process_id(&self, container: &str) -> Result<u32, String> {
        let tasks = succeeded(try_shell("ctr task list"))?;
        let of_container = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
            [name, id, "RUNNING"] if name == container => id.parse().ok(),
            _ => None,
        };

        tasks.lines().find_map(of_container).ok_or(tasks)
    }
}

/// The option of `ctr run` for a volume.
pub(crate) fn mount(from: &str, to: &str, options: &str) -> String {
    format!("--mount type=bind,src={from},dst={to},options=rbind:{options}")
}

pub(crate) fn shell(script: &str) -> String {
    succeeded(try_shell(script)).unwrap_or_else(|output| panic!("{script}: {output}"))
}

pub(crate) fn succeeded(output: Output) -> Result<String, String> {
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!("{output:?}")),
    }
}

pub(crate) fn try_shell(script: &str) -> Output {
    Command::new("sh")
        .args(["-ec", script])
        .output()
        .expect("the shell starts")
}
