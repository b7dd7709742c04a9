package sys

// CPUID returns EAX, EBX, ECX and EDX of a leaf of that instruction, or zeros if the processor lacks the leaf.
func CPUID(leaf, subleaf uint32) [4]uint32 {
	if highest, _, _, _ := cpuid(leaf&(1<<31), 0); leaf > highest {
		return [4]uint32{}
	}
	a, b, c, d := cpuid(leaf, subleaf)
	return [4]uint32{a, b, c, d}
}

// XCR0 returns the XSAVE state components that the kernel has enabled, or 0 without XSAVE.
func XCR0() uint64 {
	const osxsave = 1 << 27
	if CPUID(1, 0)[2]&osxsave == 0 {
		return 0
	}
	low, high := xgetbv()
	return uint64(high)<<32 | uint64(low)
}

func cpuid(leaf, subleaf uint32) (a, b, c, d uint32)

func xgetbv() (low, high uint32)
