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
