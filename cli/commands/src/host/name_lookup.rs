//! Keeps name lookups from loading the machine's NSS modules.
//!
//! A static glibc follows `/etc/nsswitch.conf`, and loads the modules that it names. They bring a second C library into the
//! process, and some crash it: `myhostname` and `resolve`, for example, which Fedora has by default. `files` and `dns` are built
//! into glibc since 2.34. Fixing the list covers every caller of `getaddrinfo`, also in libraries, and keeps glibc's reading of
//! `/etc/hosts` and `/etc/resolv.conf`.

/// Restricts lookups to the sources that are built into the C library. Has to be called before another thread exists.
#[cfg(target_env = "gnu")]
#[allow(unsafe_code, reason = "neither the standard library nor `libc` has this function of glibc")]
pub fn use_built_in_sources() {
    use std::ffi::{c_char, c_int};

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }
    for (database, sources) in
        [(c"hosts", c"files dns"), (c"passwd", c"files"), (c"group", c"files"), (c"services", c"files")]
    {
        // SAFETY: both arguments are C strings that live for ever, and no other thread looks anything up yet.
        unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
    }
}

/// Other C libraries have no NSS.
#[cfg(not(target_env = "gnu"))]
pub fn use_built_in_sources() {}
