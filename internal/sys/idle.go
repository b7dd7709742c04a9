package sys

// Addresses in the program Idle. The program of e6d5524d has only zeros from IdleHandler on.
const (
	idleStart = 0x10000000 + 64 + 2*56

	// IdleCall is a SYSCALL instruction, after which the program sleeps.
	IdleCall = idleStart + 5
	// IdleHandler is a signal handler that makes its signal pending again, and sleeps with all signals blocked.
	IdleHandler = idleStart + 9
	// IdleHandled is the instruction at which IdleHandler has queued the signal.
	IdleHandled = idleStart + 32
	// IdleCatch installs IdleHandler for the signals that have their default action, unblocks all signals, and
	// sleeps. It takes the result of IdleCatchArgs in the registers of a system call, and overwrites 32 bytes at the
	// stack pointer.
	IdleCatch = idleStart + 34

	idleAction = idleStart + 86
)

// IdleCatchArgs returns the arguments with which IdleCatch affects only the signals in a mask.
func IdleCatchArgs(mask uint64) [6]uint64 {
	const lastSignal, maskSize = 64, 8
	return [6]uint64{lastSignal, 0, 0, maskSize, mask, idleAction}
}
