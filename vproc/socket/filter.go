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

// unfiltered fails if a socket has a filter of its program.
func unfiltered(fd int) error {
	const size = 8 // of an instruction; the length of this option counts those
	ours := noSyn()
	text := make([]byte, size*len(ours))
	n, err := sys.Getsockopt(fd, unix.SOL_SOCKET, unix.SO_GET_FILTER, text[:len(ours)])
	if err != nil || n != 0 && (n != len(ours) || text[4] != byte(ours[0].K) || text[size+4] != byte(ours[1].K)) {
		return errors.New("it has a filter")
	}
	return nil
}
