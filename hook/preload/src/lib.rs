//! `squall-hook` as a shared library: `LD_PRELOAD=libsquall_preload.so program`.

use squall_hook as _;
