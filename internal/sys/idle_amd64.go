package sys

import (
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// Idle is the executable file of a process that does nothing but pause(2), unless a tracer directs it elsewhere.
func Idle() []byte {
	const requeue = unix.SYS_RT_TGSIGQUEUEINFO // the thread's queue is delivered first, which keeps the order
	text := []byte{
		0xb8, unix.SYS_PAUSE, 0, 0, 0, 0x0f, 0x05, // MOVL $pause, AX; SYSCALL
		0xeb, 0xf7, // JMP idleStart

		0x49, 0x89, 0xf2, // IdleHandler: MOVQ SI, R10
		0x89, 0xfa, // MOVL DI, DX
		0xb8, unix.SYS_GETPID, 0, 0, 0, 0x0f, 0x05,
		0x89, 0xc7, 0x89, 0xc6, // MOVL AX, DI; MOVL AX, SI
		0xb8, requeue & 0xff, requeue >> 8, 0, 0, 0x0f, 0x05,
		0xeb, 0xde, // IdleHandled: JMP idleStart

		0x49, 0xd1, 0xe0, // IdleCatch: SHLQ $1, R8
		0x73, 0x1c, // JCC next
		0x31, 0xf6, // XORL SI, SI
		0x48, 0x89, 0xe2, // MOVQ SP, DX
		0xb8, unix.SYS_RT_SIGACTION, 0, 0, 0, 0x0f, 0x05,
		0x48, 0x83, 0x3a, 0x00, // CMPQ (DX), $SIG_DFL
		0x75, 0x0a, // JNE next
		0x4c, 0x89, 0xce, // MOVQ R9, SI
		0xb8, unix.SYS_RT_SIGACTION, 0, 0, 0, 0x0f, 0x05,
		0xff, 0xcf, // next: DECL DI
		0x75, 0xdb, // JNE IdleCatch
		0xff, 0xc7, // INCL DI, which is SIG_UNBLOCK
		0x49, 0x8d, 0x71, 24, // LEAQ 24(R9), SI, which is the full mask of idleAction
		0xb8, unix.SYS_RT_SIGPROCMASK, 0, 0, 0, 0x0f, 0x05,
		0xeb, 0xaa, // JMP idleStart
	}
	const flags = 0x04000004                                                   // SA_RESTORER | SA_SIGINFO
	for _, word := range []uint64{IdleHandler, flags, idleStart, ^uint64(0)} { // idleAction
		text = binary.LittleEndian.AppendUint64(text, word)
	}
	return executable(text)
}
