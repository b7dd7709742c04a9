// Package inspect lists descriptors and mappings with BPF iterators, where proc(5) is too slow. It also reads what
// proc(5) omits: the requests of AIO and io_uring, access to I/O ports, some socket options, and the queues of Unix
// sockets and inotify.
//
// Reading a link in /proc/PID/fd takes microseconds, and /proc/PID/smaps, the only file with the flags of a mapping,
// visits every page. An iterator copies a few fields of each kernel object instead. It changes nothing, and runs only
// while its output is read.
//
// Iterators need a kernel with BTF, CAP_BPF and CAP_PERFMON, so users of the package must be able to fall back on
// proc(5). The package has no goroutines. Inspector.mu is a leaf lock.
package inspect
