"""Opens argv[1] for reading and writing through io_uring, and prints "ok" or the error."""
import ctypes, errno, mmap, os, struct, sys

SETUP, ENTER, OPENAT, GETEVENTS, OFF_SQES, AT_FDCWD = 425, 426, 18, 1, 0x10000000, -100
libc, params, path = ctypes.CDLL(None), ctypes.create_string_buffer(120), ctypes.create_string_buffer(sys.argv[1].encode())
ring = libc.syscall(SETUP, 1, params)
assert ring >= 0, "io_uring is not available"
tail, cqes = struct.unpack_from("44xI52xI", params)
queues, entries = mmap.mmap(ring, 4096), mmap.mmap(ring, 64, offset=OFF_SQES)
struct.pack_into("B3xi8xQ4xI", entries, 0, OPENAT, AT_FDCWD, ctypes.addressof(path), os.O_RDWR)
struct.pack_into("I", queues, tail, 1)
assert libc.syscall(ENTER, ring, 1, 1, GETEVENTS, None, None) == 1
result, = struct.unpack_from("8xi", queues, cqes)
print("ok" if result >= 0 else errno.errorcode[-result])
