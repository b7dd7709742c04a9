package image

import (
	"strconv"
	"strings"

	"ssi/internal/sys"
)

// instructionBits lists the CPUID bits of the instructions that programs may choose at run time. It omits hints, which
// older processors ignore. The names follow /proc/cpuinfo; see arch/x86/include/asm/cpufeatures.h.
var instructionBits = [...]struct {
	leaf, subleaf uint32
	register      int    // EAX, EBX, ECX or EDX
	bits          string // NUMBER:NAME
}{
	{1, 0, 2, "0:pni 1:pclmulqdq 9:ssse3 12:fma 13:cx16 19:sse4_1 20:sse4_2 22:movbe 23:popcnt 25:aes 27:xsave " +
		"28:avx 29:f16c 30:rdrand"},
	{7, 0, 1, "0:fsgsbase 3:bmi1 5:avx2 8:bmi2 11:rtm 16:avx512f 17:avx512dq 18:rdseed 19:adx 21:avx512ifma " +
		"23:clflushopt 24:clwb 26:avx512pf 27:avx512er 28:avx512cd 29:sha_ni 30:avx512bw 31:avx512vl"},
	{7, 0, 2, "1:avx512vbmi 4:ospke 5:waitpkg 6:avx512_vbmi2 8:gfni 9:vaes 10:vpclmulqdq 11:avx512_vnni " +
		"12:avx512_bitalg 14:avx512_vpopcntdq 22:rdpid 27:movdiri 28:movdir64b 29:enqcmd"},
	{7, 0, 3, "2:avx512_4vnniw 3:avx512_4fmaps 8:avx512_vp2intersect 14:serialize 16:tsxldtrk 22:amx_bf16 " +
		"23:avx512_fp16 24:amx_tile 25:amx_int8"},
	{7, 1, 0, "0:sha512 1:sm3 2:sm4 4:avx_vnni 5:avx512_bf16 7:cmpccxadd 21:amx_fp16 23:avx_ifma"},
	{7, 1, 3, "4:avx_vnni_int8 5:avx_ne_convert 8:amx_complex 10:avx_vnni_int16 19:avx10 21:apx"},
	{0xd, 1, 0, "0:xsaveopt 1:xsavec 2:xgetbv1"},
	{0x80000001, 0, 2, "0:lahf_lm 5:abm 6:sse4a 7:misalignsse 11:xop 16:fma4 21:tbm 29:mwaitx"},
	{0x80000001, 0, 3, "27:rdtscp"},
	{0x80000008, 0, 1, "0:clzero 4:rdpru"},
}

// instructionSets returns the names of those that this processor has.
func instructionSets() (names []string) {
	for _, word := range instructionBits {
		value := sys.CPUID(word.leaf, word.subleaf)[word.register]
		for bit := range strings.FieldsSeq(word.bits) {
			number, name, _ := strings.Cut(bit, ":")
			if n, _ := strconv.Atoi(number); value>>n&1 != 0 {
				names = append(names, name)
			}
		}
	}
	return names
}
