package sys

import (
	"reflect"
	"unsafe"
)

// Overlay returns the start of mapped memory as a T, which must contain no pointers. It panics if T does not fit.
func Overlay[T any](mem []byte) *T {
	_ = mem[reflect.TypeFor[T]().Size()-1] // unsafe.Sizeof would allocate a large T
	return (*T)(unsafe.Pointer(&mem[0]))
}
