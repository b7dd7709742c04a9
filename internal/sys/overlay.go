package sys

import "unsafe"

// Overlay returns the start of mapped memory as a T, which must contain no pointers. It panics if T does not fit.
func Overlay[T any](mem []byte) *T {
	var v T
	_ = mem[unsafe.Sizeof(v)-1]
	return (*T)(unsafe.Pointer(&mem[0]))
}
