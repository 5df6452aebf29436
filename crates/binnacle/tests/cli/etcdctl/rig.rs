//! Starts one member, and several `ctl` commands at the same time.

use std::fs::File;
use std::io::Write;
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::Context as _;
use harness::etcd::EtcdCluster;
use harness::wait::block_until;
use rustix::process::{Pid, Signal, kill_process};

pub(crate) struct Rig {
    pub(crate) cluster: EtcdCluster,
    /// Options for every command.
    pub(crate) options: Vec<String>,
    started: usize,
}

/// A running command.
pub(crate) struct Running {
    line: String,
    process: Child,
    input: Option<Box<dyn Write>>,
    output: std::path::PathBuf,
}

impl Rig {
    /// Starts a member and waits for its first answer.
    pub(crate) fn start(flags: &[&str]) -> Rig {
        let cluster = EtcdCluster::start(1, None, None, flags).unwrap();
        let rig = Rig { cluster, options: Vec::new(), started: 0 };
        rig.wait_until_healthy();
        rig
    }

    /// The same with authentication. All commands run as the user root with the password `pass`.
    pub(crate) fn with_users(flags: &[&str]) -> Rig {
        let mut rig = Rig::start(&[flags, &["--bcrypt-cost", "4"]].concat());
        for line in ["user add root:pass", "role add root", "user grant-role root root", "auth enable"] {
            rig.run(line);
        }
        rig.options = vec!["--user=root:pass".to_owned()];
        rig
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(harness::binary().unwrap());
        command.arg("ctl").arg(format!("--endpoints={}", self.cluster.client_urls[0]));
        command.args(&self.options).args(line.split_whitespace());
        command
    }

    /// Runs a command, which must succeed. Returns its output.
    pub(crate) fn run(&self, line: &str) -> String {
        let output = self.command(line).stdin(Stdio::null()).output().unwrap();
        let said = String::from_utf8(output.stdout).unwrap();
        let complained = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{line}: {said}{complained}\n{}", self.cluster.log_ends());
        said
    }

    /// Starts a command in the background and collects its output.
    pub(crate) fn spawn(&mut self, line: &str) -> Running {
        let (output, file) = self.output_file();
        let mut command = self.command(line);
        command.stdin(Stdio::piped()).stdout(file.try_clone().unwrap()).stderr(file);

        let mut process = command.spawn().unwrap();
        let input = Box::new(process.stdin.take().unwrap());
        Running { line: line.to_owned(), process, input: Some(input), output }
    }

    /// Starts a shell on a new terminal. `$CTL` is the client in it.
    pub(crate) fn spawn_on_terminal(&mut self, shell: &str) -> Running {
        let client = self.command("");
        let words: Vec<&str> = [client.get_program()]
            .into_iter()
            .chain(client.get_args())
            .filter_map(|word| word.to_str())
            .collect();

        let (mut screen, device) = pty_process::blocking::open().unwrap();
        let keyboard = File::from(rustix::io::fcntl_dupfd_cloexec(&screen, 0).unwrap());
        let command = pty_process::blocking::Command::new("/bin/sh").args(["-c", shell]);
        let process = command.env("CTL", words.join(" ")).spawn(device).unwrap();

        let (output, mut file) = self.output_file();
        std::thread::spawn(move || std::io::copy(&mut screen, &mut file));
        Running { line: shell.to_owned(), process, input: Some(Box::new(keyboard)), output }
    }

    fn output_file(&mut self) -> (std::path::PathBuf, File) {
        self.started += 1;
        let path = self.cluster.dir.path().join(format!("command-{}", self.started));
        let file = File::create(&path).unwrap();
        (path, file)
    }

    fn wait_until_healthy(&self) {
        let check = || {
            let status = self.command("endpoint health").output()?.status;
            status.success().then_some(()).with_context(|| self.cluster.log_ends())
        };
        block_until("a healthy member", check).unwrap();
    }

    /// Kills and restarts the member, which then has forgotten all tokens.
    pub(crate) fn restart(&mut self) {
        self.cluster.kill(0).unwrap();
        self.cluster.restart(0).unwrap();
        self.wait_until_healthy();
    }

    /// Repeats a command until it prints `wanted`.
    pub(crate) fn wait_until(&self, line: &str, wanted: &str) {
        let check = || {
            let said = self.run(line);
            (said == wanted).then_some(()).context(said)
        };
        block_until(line, check).unwrap();
    }
}

impl Running {
    pub(crate) fn printed(&self) -> String {
        std::fs::read_to_string(&self.output).unwrap()
    }

    /// Waits until the output contains `wanted`. Fails if the command ends before.
    pub(crate) fn wait_for(&mut self, wanted: &str) {
        self.wait_while(wanted, |printed| !printed.contains(wanted));
    }

    /// Waits until the command has printed this many lines.
    pub(crate) fn wait_for_lines(&mut self, count: usize) {
        self.wait_while(&format!("{count} lines"), |printed| printed.lines().count() < count);
    }

    fn wait_while(&mut self, wanted: &str, lacks: impl Fn(&str) -> bool) {
        let check = || {
            let ended = self.process.try_wait().unwrap();
            let (line, printed) = (&self.line, self.printed());
            assert!(ended.is_none() || !lacks(&printed), "{line} ended ({ended:?}):\n{printed}");
            (!lacks(&printed)).then_some(()).with_context(|| format!("{line} printed:\n{printed}"))
        };
        block_until(wanted, check).unwrap();
    }

    /// Writes to its standard input.
    pub(crate) fn type_in(&mut self, text: &str) {
        self.input.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.process.try_wait().unwrap().is_none()
    }

    /// Asks the command to end, and waits for its end.
    pub(crate) fn end(&mut self) -> ExitStatus {
        kill_process(Pid::from_child(&self.process), Signal::TERM).unwrap();
        self.wait()
    }

    /// Closes the command's standard input and waits for its end.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        drop(self.input.take());
        let what = format!("the end of {}", self.line);
        block_until(&what, || self.process.try_wait()?.with_context(|| self.printed())).unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Errors mean that the process has already ended.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
