//! One running database, and the journal of its writer.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use serde_json::{Deserializer, Value, json};
use tombolo_bed::Testbed;
use tombolo_test_support::{eventually, within};

use crate::manifests::{Layout, SYSTEMS, use_local_programs};

/// Time limit for nine databases to start, on two processors.
const TIMEOUT: Duration = Duration::from_secs(300);

/// So many acknowledged writes show that a database works.
const WRITES_MIN: usize = 10;

pub(crate) struct Database<'t> {
    testbed: &'t Testbed,
    pub(crate) layout: Layout,
    pub(crate) system: &'static str,
    journal: PathBuf,
}

/// An acknowledged write.
struct Write {
    number: String,
    /// Since the Unix epoch.
    at: Duration,
}

pub(crate) fn now() -> Duration {
    UNIX_EPOCH.elapsed().expect("the clock is set")
}

/// Applies the members of all systems, and their writer in the east.
pub(crate) fn start<'t>(testbed: &'t Testbed, layout: Layout, folder: &Path) -> Result<[Database<'t>; 3]> {
    let journals = folder.join(layout.namespace());
    fs::create_dir(&journals)?;
    fs::set_permissions(&journals, Permissions::from_mode(0o777))?;
    fs::write(journals.join("client.py"), include_str!("client.py"))?;

    let surroundings = layout.surroundings();
    for site in ["west", "east"] {
        let plane = testbed.cluster(layout.cluster(site)).plane();
        let file = journals.join("database.yaml");
        fs::write(&file, layout.members(site))?;
        let members = plane.run_kubectl(&[
            "create",
            "--dry-run=client",
            "-o=json",
            "-f",
            &file.to_string_lossy(),
        ])?;

        let mut objects = surroundings.clone();
        for object in Deserializer::from_str(&members).into_iter::<Value>() {
            objects.push(object?);
        }
        objects.extend((site == "east").then(|| layout.writer(&journals)));

        for object in &mut objects {
            object["metadata"]["namespace"] = json!(layout.namespace());
            use_local_programs(object);
        }
        plane.apply(&json!({ "apiVersion": "v1", "kind": "List", "items": objects }).to_string())?;
    }

    Ok(SYSTEMS.map(|system| Database {
        testbed,
        layout,
        system,
        journal: journals.join(system),
    }))
}

impl Database<'_> {
    /// Waits until all members replicate, the one in the west leads, and writes succeed.
    pub(crate) fn settle(&self) {
        let runs = ["wait", "--for=condition=Ready", "pod/writer-0", "--timeout=300s"];
        within(TIMEOUT, "the writer runs", || self.kubectl("east", &runs));

        within(
            TIMEOUT,
            &format!("{} settles in {:?}", self.system, self.layout),
            || self.client("settle"),
        );
        self.await_writes();
    }

    pub(crate) fn await_writes(&self) {
        let before = self.writes().len();
        eventually(
            TIMEOUT,
            &format!("{} takes writes in {:?}", self.system, self.layout),
            || self.writes().len() >= before + WRITES_MIN,
        );
    }

    /// Replaces the pod in the west by one with another address.
    pub(crate) fn restart_primary(&self) {
        let before = self.primary_address();
        self.kubectl("west", &["delete", &self.primary()])
            .expect("the pod is deleted");

        self.settle();
        assert_ne!(self.primary_address(), before);
    }

    /// The pod in the west falls silent, and is removed as that of a dead node is.
    pub(crate) fn kill_primary(&self) -> Result<()> {
        let address = self.primary_address();
        let rules = format!(
            "add table ip dead; add chain ip dead cut {{ type filter hook forward priority -400; }}; \
             add rule ip dead cut ip saddr {address} drop; add rule ip dead cut ip daddr {address} drop"
        );
        self.testbed.cluster(self.layout.cluster("west")).nodes()[0].run(&["nft", &rules])?;

        self.kubectl(
            "west",
            &[
                "delete",
                "statefulset",
                &format!("{}-west", self.system),
                "--wait=false",
            ],
        )?;
        self.kubectl(
            "west",
            &["delete", &self.primary(), "--force", "--ignore-not-found"],
        )?;

        if self.system == "postgres" {
            let promote = r#"psql -h 127.0.0.1 -c "ALTER SYSTEM SET synchronous_standby_names = ''" -c 'SELECT pg_reload_conf(), pg_promote()'"#;
            self.kubectl("east", &["exec", "postgres-east-0", "--", "sh", "-c", promote])?;
        }
        Ok(())
    }

    /// The longest time between two acknowledged writes, of which the second came after `since`.
    pub(crate) fn longest_pause(&self, since: Duration) -> Duration {
        let writes = self.writes();
        let pairs = writes.windows(2).filter(|pair| pair[1].at > since);
        pairs
            .map(|pair| pair[1].at.saturating_sub(pair[0].at))
            .max()
            .expect("there are writes")
    }

    pub(crate) fn check_nothing_is_lost(&self) {
        let acknowledged = self.writes();
        let stored = self.client("read").expect("the numbers are read");
        let stored: BTreeSet<&str> = stored.split_whitespace().collect();

        let lost = acknowledged
            .iter()
            .filter(|write| !stored.contains(write.number.as_str()))
            .count();
        println!(
            "{} in {:?}: {lost} of {} writes are lost",
            self.system,
            self.layout,
            acknowledged.len()
        );
        assert_eq!(lost, 0);
    }

    fn writes(&self) -> Vec<Write> {
        let text = fs::read_to_string(&self.journal).expect("the writer has a journal");
        let lines = text
            .split_inclusive('\n')
            .filter_map(|line| line.strip_suffix('\n')?.split_once(' '));

        lines
            .map(|(number, at)| Write {
                number: number.to_owned(),
                at: Duration::from_secs_f64(at.parse().expect("a time")),
            })
            .collect()
    }

    fn primary(&self) -> String {
        format!("pod/{}-west-0", self.system)
    }

    fn primary_address(&self) -> String {
        self.kubectl("west", &["get", &self.primary(), "-o=jsonpath={.status.podIP}"])
            .expect("the pod exists")
    }

    fn client(&self, command: &str) -> Result<String> {
        let system = self.system;
        let hosts = self.layout.hosts(system).join(" ");
        let line = format!(
            "exec writer-0 -c {system} -- timeout 60 python /journals/client.py {command} {system} {hosts}"
        );

        self.kubectl("east", &Vec::from_iter(line.split(' ')))
    }

    fn kubectl(&self, site: &str, words: &[&str]) -> Result<String> {
        let plane = self.testbed.cluster(self.layout.cluster(site)).plane();
        plane.run_kubectl(&[&["--namespace", self.layout.namespace()], words].concat())
    }
}
