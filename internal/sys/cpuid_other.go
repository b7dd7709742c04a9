//go:build !amd64

package sys

// CPUID returns zeros, because only x86 has that instruction.
func CPUID(_, _ uint32) [4]uint32 { return [4]uint32{} }

// XCR0 returns 0, because only x86 has XSAVE.
func XCR0() uint64 { return 0 }
