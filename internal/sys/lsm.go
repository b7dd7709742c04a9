package sys

import (
	"fmt"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// ProbeBPFSecurity fails unless the security module bpf is active. Without it the kernel accepts programs for security
// hooks, but never runs them.
func ProbeBPFSecurity() error {
	const bpf = 109 // LSM_ID_BPF
	var ids [64]uint64
	size := uint32(unsafe.Sizeof(ids))
	_, _, e := unix.Syscall(unix.SYS_LSM_LIST_MODULES, uintptr(unsafe.Pointer(&ids)),
		uintptr(unsafe.Pointer(&size)), 0)
	if e != 0 {
		return fmt.Errorf("lsm_list_modules: %w", e)
	}
	if !slices.Contains(ids[:], bpf) {
		return fmt.Errorf("the security module bpf is not active: %w", unix.EOPNOTSUPP)
	}
	return nil
}

// LoadCgroupLSM loads a BPF program for the security hook with a BTF ID, and returns its descriptor.
func LoadCgroupLSM(name, license string, hook uint32, code []byte) (int, error) {
	const instructionSize = 8
	attr := struct { // union bpf_attr for BPF_PROG_LOAD
		kind, count   uint32
		code, license *byte
		_             [24]byte
		name          [16]byte
		_, attachType uint32
		_             [36]byte
		hook          uint32
	}{kind: unix.BPF_PROG_TYPE_LSM, count: uint32(len(code) / instructionSize), code: &code[0],
		license: &[]byte(license + "\x00")[0], attachType: unix.BPF_LSM_CGROUP, hook: hook}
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
