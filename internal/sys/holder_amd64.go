package sys

import (
	"encoding/binary"
	"math"

	"golang.org/x/sys/unix"
)

// holderProgram returns the executable file for StartHolder. Its first page has the code and a table of system calls,
// which it makes until one fails. Its second page has the data that their arguments point to.
func holderProgram() []byte {
	const dataAddress, missingPage = 0x20000000, 0x30000000
	const writable, fixed = unix.PROT_READ | unix.PROT_WRITE, unix.MAP_PRIVATE | unix.MAP_FIXED
	var data []byte
	place := func(v any) uint64 {
		address := dataAddress + uint64(len(data))
		data, _ = binary.Append(data, binary.LittleEndian, v) // all values have a fixed size
		return address
	}
	words := func(w ...uint64) uint64 { return place(w) }
	rights := unix.UnixRights(holderUffd)
	message := words(0, 0, words(dataAddress, 1), 1, place(rights), uint64(len(rights)), 0) // struct msghdr
	text, _ := binary.Append([]byte{
		0x48, 0x8d, 0x25, 24, 0, 0, 0, // LEAQ table(IP), SP
		0x58, 0x5f, 0x5e, 0x5a, 0x41, 0x5a, 0x41, 0x58, 0x41, 0x59, // next: POPQ AX, DI, SI, DX, R10, R8, R9
		0x0f, 0x05, // SYSCALL
		0x48, 0x85, 0xc0, // TESTQ AX, AX
		0x79, 0xef, // JPL next
		0xb8, unix.SYS_EXIT, 0, 0, 0, 0x0f, 0x05, // MOVL $exit, AX; SYSCALL
	}, binary.LittleEndian, [][7]uint64{
		{unix.SYS_MMAP, dataAddress, uffdPage, writable, fixed, holderFile, uffdPage},
		{unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, words(math.MaxUint64), 0, 8},
		{unix.SYS_MMAP, missingPage, uffdPage, writable, fixed | unix.MAP_ANON},
		{unix.SYS_CLOSE_RANGE, holderUffd, math.MaxUint32},
		{unix.SYS_USERFAULTFD, unix.O_NONBLOCK},
		{unix.SYS_IOCTL, holderUffd, uffdAPI, words(uffdVersion, 0, 0)},
		{unix.SYS_IOCTL, holderUffd, uffdRegister, words(missingPage, uffdPage, uffdMissing, 0)},
		{unix.SYS_PRCTL, unix.PR_SET_NAME, place([]byte("ssi-holder\x00"))},
		{unix.SYS_SENDMSG, holderSocket, message},
		{unix.SYS_CLOSE, holderUffd},
		{unix.SYS_CLOSE, holderMemory},
		{unix.SYS_RECVMSG, holderSocket, message}, // its descriptor gets the lowest free number
		{unix.SYS_READ, holderMemory, missingPage, 1},
		{unix.SYS_EXIT},
	})
	file := make([]byte, uffdPage, uffdPage+len(data))
	copy(file, executable(text))
	return append(file, data...)
}
