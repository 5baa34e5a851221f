//! Finds the paths of Unix sockets at which a node cannot listen.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use squall_kvserver::config::{ConfigFile, Problem};

/// The size of `sun_path` on Linux, less the final zero.
const PATH_BYTES_MAX: usize = 107;

/// Returns the problems that a node has on any host.
pub fn errors(file: &ConfigFile) -> Vec<Problem> {
    problems(file, None, |path| {
        let bytes = path.as_os_str().len();
        (bytes > PATH_BYTES_MAX)
            .then(|| format!("the path has {bytes} bytes, and the limit is {PATH_BYTES_MAX}"))
    })
}

/// Returns the problems on this host. `id` is its node, if that is known.
pub fn warnings(file: &ConfigFile, id: Option<u64>) -> Vec<Problem> {
    problems(file, id, |path| {
        if path.parent().is_some_and(|dir| !Path::new(".").join(dir).is_dir()) {
            Some("its directory does not exist on this host".to_owned())
        } else if path.symlink_metadata().is_ok_and(|found| !found.file_type().is_socket()) {
            Some("the file exists on this host, and is not a socket".to_owned())
        } else {
            None
        }
    })
}

fn problems(
    file: &ConfigFile,
    only: Option<u64>,
    cause_of: impl Fn(&Path) -> Option<String>,
) -> Vec<Problem> {
    let problem_of = |id: u64| {
        let path = file.server.nodes.get(&id)?.unix_socket.as_deref()?;
        let (cause, path) = (cause_of(path)?, path.display());
        Some(Problem::of_file(format!("node {id} cannot use {path} as its unix_socket: {cause}")))
    };
    let ids = file.cluster.nodes.iter().map(|node| node.id);
    ids.filter(|id| only.is_none_or(|only| only == *id)).filter_map(problem_of).collect()
}
