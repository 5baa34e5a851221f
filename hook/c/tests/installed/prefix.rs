//! An installed copy of the library, and shell commands that find it.

use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

pub struct Prefix(TempDir);

impl Prefix {
    /// Reports a skip if pkg-config or one of `tools` is missing.
    pub fn install(tools: &[&str]) -> Option<Self> {
        let prefix = Self(tempfile::tempdir().unwrap());
        for tool in tools.iter().chain(&["pkg-config"]) {
            if prefix.run(&format!("command -v {tool} || true")).is_empty() {
                squall_test_support::skip!("{tool} is not installed");
                return None;
            }
        }
        prefix.run(r#""$CRATE/install.sh" "$BUILT""#);
        Some(prefix)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Runs a script in the prefix. It must succeed. Returns its standard output.
    pub fn run(&self, script: &str) -> String {
        let output = Command::new("timeout")
            .args(["300", "sh", "-ec", script])
            .current_dir(self.path())
            // The caller's DESTDIR or LIBDIR must not redirect the installation.
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .env("CRATE", env!("CARGO_MANIFEST_DIR"))
            .env("BUILT", std::env::current_exe().unwrap().with_file_name("libsquall_c.so"))
            .env("PREFIX", self.path())
            .env("PKG_CONFIG_PATH", self.path().join("lib/pkgconfig"))
            .env("LD_LIBRARY_PATH", self.path().join("lib"))
            .output()
            .unwrap();
        let [out, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        assert!(output.status.success(), "{script}: {}\n{out}{errors}", output.status);
        out.into_owned()
    }
}
