//! The rest of `std::fs`, and the calls that are refused by name.

use squall_sim::{Check, Simulation};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

#[test]
fn trees_are_copied_and_removed() {
    let outcome = Simulation::new(1).run(|world| -> io::Result<()> {
        fs::create_dir_all("/data/a/b")?;
        fs::write("/data/a/b/file", [7; 100_000])?;
        fs::set_permissions("/data/a/b/file", Permissions::from_mode(0o400))?;
        assert_eq!(fs::copy("/data/a/b/file", "/data/copy")?, 100_000);
        assert_eq!(fs::read("/data/copy")?, [7; 100_000]);
        assert_eq!(fs::metadata("/data/copy")?.permissions().mode(), libc::S_IFREG | 0o400);
        assert_eq!(io::copy(&mut File::open("/data/copy")?, &mut File::create("/kept")?)?, 100_000);
        let lengths = fs::read_dir("/data/a/b")?.map(|entry| entry?.metadata().map(|it| it.len()));
        assert_eq!(lengths.collect::<io::Result<Vec<_>>>()?, [100_000]);
        assert_eq!(fs::rename("/data", "/data/a/c").unwrap_err().kind(), ErrorKind::InvalidInput);
        fs::remove_dir_all("/data")?;
        assert_eq!(fs::remove_dir_all("/data").unwrap_err().kind(), ErrorKind::NotFound);
        assert_eq!(world.host("outside").files("/"), ["/kept"]);
        Ok(())
    });
    outcome.expect().unwrap();
}

#[test]
fn working_directory_and_devices_are_the_programs_own() {
    let real = std::env::current_dir().unwrap();
    let outcome = Simulation::new(1).run(|_| -> io::Result<()> {
        assert_eq!(std::env::current_dir()?, Path::new("/"));
        fs::create_dir_all("usr/lib")?;
        std::env::set_current_dir("usr")?;
        fs::write("lib/file", "text")?;
        assert_eq!(fs::canonicalize("./lib/../lib/file")?, Path::new("/usr/lib/file"));
        assert_eq!(fs::read_link("lib/file").unwrap_err().kind(), ErrorKind::InvalidInput);
        assert!(!fs::exists("/etc")?);
        fs::write("/dev/null", "text")?;
        let mut random = [0; 16];
        File::open("/dev/urandom")?.read_exact(&mut random)?;
        assert!(random != [0; 16] && fs::read("/dev/null")?.is_empty());
        Ok(())
    });
    outcome.expect().unwrap();
    assert_eq!(std::env::current_dir().unwrap(), real);
}

/// tempfile renames with inline system calls.
#[test]
fn temporary_files_stay_in_the_simulation() {
    Check::new().seeds(2).run(|world| {
        let directory = tempfile::tempdir().unwrap();
        let target = directory.path().join("state");
        let mut file = tempfile::NamedTempFile::new_in(&directory).unwrap();
        file.write_all(b"new").unwrap();
        file.persist(&target).unwrap();
        assert!(tempfile::NamedTempFile::new().unwrap().persist_noclobber(&target).is_err());
        assert_eq!(fs::read(&target).unwrap(), b"new");
        tempfile::tempfile().unwrap().write_all(b"unnamed").unwrap();
        directory.close().unwrap();
        assert_eq!(world.host("outside").files("/"), [""; 0]);
    });
}

#[test]
fn unsupported_calls_are_named() {
    let real = tempfile::tempfile().unwrap();
    type Call = Box<dyn FnOnce() -> io::Result<()> + Send>;
    let calls: [(&str, Call); 8] = [
        ("link", Box::new(|| fs::hard_link("/file", "/other"))),
        ("symlink", Box::new(|| std::os::unix::fs::symlink("/file", "/other"))),
        ("fchown", Box::new(|| std::os::unix::fs::fchown(File::open("/file")?, Some(1), None))),
        ("futimens", Box::new(|| File::open("/file")?.set_modified(std::time::UNIX_EPOCH))),
        ("posix_spawnp", Box::new(|| Command::new("true").status().map(drop))),
        ("pipe", Box::new(|| Command::new("true").output().map(drop))),
        (
            "abstract name",
            Box::new(|| {
                use std::os::linux::net::SocketAddrExt;
                let address = std::os::unix::net::SocketAddr::from_abstract_name("name")?;
                std::os::unix::net::UnixListener::bind_addr(&address).map(drop)
            }),
        ),
        ("SetLength on descriptor", Box::new(move || real.set_len(1))),
    ];
    for (name, call) in calls {
        let outcome = Simulation::new(1).run(|_| fs::write("/file", "").and_then(|()| call()));
        assert!(outcome.failures.iter().any(|text| text.contains(name)), "{name}: {outcome:?}");
        assert_eq!(outcome.result.unwrap().unwrap_err().kind(), ErrorKind::Unsupported, "{name}");
    }
}
