package socket

import (
	"errors"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Attach gives a socket a filter: SO_ATTACH_FILTER of socket(7).
func Attach(fd int, program ...unix.SockFilter) error {
	return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
		&unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]})
}

// Deafen has a socket drop all packets without an answer. It keeps its port, and the kernel resets nothing.
func Deafen(fd int) error { return Attach(fd, unix.SockFilter{Code: unix.BPF_RET}) }

// noSyn is a filter that drops what opens a connection.
func noSyn() []unix.SockFilter {
	const flagsAt, syn, ack = 13, 0x02, 0x10
	return []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: flagsAt},
		{Code: unix.BPF_ALU | unix.BPF_AND, K: syn | ack},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: syn, Jf: 1},
		{Code: unix.BPF_RET},
		{Code: unix.BPF_RET, K: ^uint32(0)},
	}
}

// TurnAway has a listener take no new connections; those that have begun are completed, and inherit the filter.
func TurnAway(fd int) error { return Attach(fd, noSyn()...) }

// Hear ends both.
func Hear(fd int) { _ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0) } // unless it has none

// Revive undoes what a move that was cut short has done to a socket of TCP, and leaves other files alone. Its program
// may run. A window that Describe has shut opens with the next segment of the peer, or by the probes of RFC 9293.
func Revive(fd int) {
	repairs, err := unix.GetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR)
	if err != nil {
		return
	}
	var only [8]byte // one instruction
	n, err := sys.Getsockopt(fd, unix.SOL_SOCKET, unix.SO_GET_FILTER, only[:1])
	if deaf := err == nil && n == 1 && only == [8]byte{unix.BPF_RET}; !deaf && unfiltered(fd) != nil {
		return
	}
	if Hear(fd); repairs != 0 {
		_ = unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_OFF)
	}
}

// unfiltered fails if a socket has a filter of its program.
func unfiltered(fd int) error {
	const size = 8 // of an instruction; the length of this option counts those
	ours := noSyn()
	text := make([]byte, size*len(ours))
	n, err := sys.Getsockopt(fd, unix.SOL_SOCKET, unix.SO_GET_FILTER, text[:len(ours)])
	if err != nil || n != 0 && (n != len(ours) || text[4] != byte(ours[0].K) || text[size+4] != byte(ours[1].K)) {
		return errors.New("the socket has a filter")
	}
	return nil
}
