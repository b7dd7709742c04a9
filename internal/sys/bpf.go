package sys

import (
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

// LoadCgroupLSM loads a BPF program for the security hook with a BTF ID, and returns its descriptor.
func LoadCgroupLSM(name, license string, hook uint32, code []byte) (int, error) {
	return loadProgram(unix.BPF_PROG_TYPE_LSM, unix.BPF_LSM_CGROUP, name, license, hook, code)
}

// LoadIterator is like LoadCgroupLSM for an iterator; see Documentation/bpf/bpf_iterators.rst.
func LoadIterator(name, license string, hook uint32, code []byte) (int, error) {
	return loadProgram(unix.BPF_PROG_TYPE_TRACING, unix.BPF_TRACE_ITER, name, license, hook, code)
}

func loadProgram(kind, attachType uint32, name, license string, hook uint32, code []byte) (int, error) {
	const instructionSize = 8
	attr := struct { // union bpf_attr for BPF_PROG_LOAD
		kind, count   uint32
		code, license *byte
		_             [24]byte
		name          [16]byte
		_, attachType uint32
		_             [36]byte
		hook          uint32
	}{kind: kind, count: uint32(len(code) / instructionSize), code: &code[0],
		license: &[]byte(license + "\x00")[0], attachType: attachType, hook: hook}
	copy(attr.name[:len(attr.name)-1], name)
	e := unix.EAGAIN // a signal has interrupted the verifier
	for tries := 0; e == unix.EAGAIN && tries < 100; tries++ {
		var fd uintptr
		fd, _, e = unix.Syscall(unix.SYS_BPF, unix.BPF_PROG_LOAD, uintptr(unsafe.Pointer(&attr)), unsafe.Sizeof(attr))
		if e == 0 {
			return int(fd), nil
		}
	}
	return -1, fmt.Errorf("BPF_PROG_LOAD: %w", e)
}

// Tasks selects one thread, or the threads of one process. Its zero value selects all in the caller's PID namespace.
type Tasks struct{ TID, PID int }

// Iterate returns a descriptor from which to read the output of an iterator over tasks. See bpf(2).
func Iterate(program int, of Tasks) (int, error) {
	task := &[4]uint32{uint32(of.TID), uint32(of.PID)} // union bpf_iter_link_info
	attr := struct {                                   // union bpf_attr for BPF_LINK_CREATE
		program, _, attachType, _ uint32
		task                      *[4]uint32
		size                      uint64
	}{program: uint32(program), attachType: unix.BPF_TRACE_ITER, task: task, size: uint64(unsafe.Sizeof(*task))}
	link, _, e := unix.Syscall(unix.SYS_BPF, unix.BPF_LINK_CREATE, uintptr(unsafe.Pointer(&attr)), unsafe.Sizeof(attr))
	if e != 0 {
		return -1, fmt.Errorf("BPF_LINK_CREATE: %w", e)
	}
	defer func() { _ = unix.Close(int(link)) }()
	create := [2]uint32{uint32(link)}
	fd, _, e := unix.Syscall(unix.SYS_BPF, unix.BPF_ITER_CREATE, uintptr(unsafe.Pointer(&create)),
		unsafe.Sizeof(create))
	if e != 0 {
		return -1, fmt.Errorf("BPF_ITER_CREATE: %w", e)
	}
	return int(fd), nil
}
