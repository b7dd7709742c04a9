package socket

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// A socket has one filter. Deafen and TurnAway put their instructions, followed by a marker, before the program's own.
// The socket thus keeps the program's filter, even if the daemon crashes.
//
// Unanswered keepalives would end a connection that drops all packets. Deafen therefore clears SO_KEEPALIVE, and
// records that in its instructions.

const instructionSize = 8

// The offsets and flags of a TCP header.
const (
	sequenceAt, flagsAt                = 4, 13
	flagFIN, flagSYN, flagRST, flagACK = 0x01, 0x02, 0x04, 0x10
)

// Attach gives a socket a filter: SO_ATTACH_FILTER of socket(7).
func Attach(fd int, program ...unix.SockFilter) error {
	return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
		&unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]})
}

func attachEncoded(fd int, filter []byte) error {
	program := make([]unix.SockFilter, len(filter)/instructionSize)
	if _, err := binary.Decode(filter, binary.NativeEndian, program); err != nil || len(program) == 0 {
		return errors.New("the socket filter is damaged")
	}
	return Attach(fd, program...)
}

func detachFilter(fd int) { _ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0) } // if it has one

func encode(program ...unix.SockFilter) (filter []byte) {
	for _, i := range program {
		filter = append(binary.NativeEndian.AppendUint16(filter, i.Code), i.Jt, i.Jf)
		filter = binary.NativeEndian.AppendUint32(filter, i.K)
	}
	return filter
}

func dropAll() []byte { return encode(unix.SockFilter{Code: unix.BPF_RET}) }

// keepaliveOff is dropAll for a connection whose SO_KEEPALIVE has been cleared.
func keepaliveOff() []byte {
	return append(encode(unix.SockFilter{Code: unix.BPF_LD | unix.BPF_IMM, K: 0x7373696b}), dropAll()...)
}

// isKeepaliveOff reports whether Deafen has cleared the SO_KEEPALIVE of a socket.
func isKeepaliveOff(fd int) bool {
	filter, _ := readFilter(fd) // else it is the program's
	return bytes.HasPrefix(filter, keepaliveOff())
}

// sendsKeepalives reports whether a socket is a TCP connection with SO_KEEPALIVE.
func sendsKeepalives(fd int) bool {
	if on, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE); on == 0 {
		return false
	}
	info, err := unix.GetsockoptTCPInfo(fd, unix.SOL_TCP, unix.TCP_INFO)
	return err == nil && info.State != unix.BPF_TCP_LISTEN && info.State != unix.BPF_TCP_CLOSE
}

func acceptAll() []byte { return encode(unix.SockFilter{Code: unix.BPF_RET, K: ^uint32(0)}) }

// dropSyn drops what opens a connection, and otherwise continues with the next instruction.
func dropSyn() []byte {
	return encode(
		unix.SockFilter{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: flagsAt},
		unix.SockFilter{Code: unix.BPF_ALU | unix.BPF_AND, K: flagSYN | flagACK},
		unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: flagSYN, Jf: 1},
		unix.SockFilter{Code: unix.BPF_RET})
}

// acceptProbes accepts the keepalives and window probes for a connection that expects the sequence number next, and
// otherwise continues with the next instruction. It keeps only their header: some systems send one old byte in them.
func acceptProbes(next uint32) []byte {
	return encode(
		unix.SockFilter{Code: unix.BPF_LD | unix.BPF_IMM, K: 0x73736970}, // for readFilter
		unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: sequenceAt},
		unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: next - 1, Jf: 3},
		unix.SockFilter{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: flagsAt},
		unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JSET, K: flagFIN | flagSYN | flagRST, Jt: 1},
		unix.SockFilter{Code: unix.BPF_RET, K: 1})
}

// answerProbes makes an exception to Deafen, so that the peer does not time out. The connection must have acknowledged
// next. The kernel then answers a probe and discards it unprocessed (tcp_validate_incoming in net/ipv4/tcp_input.c).
func answerProbes(fd int, next uint32) error {
	filter, err := readFilter(fd)
	if err != nil || !bytes.HasPrefix(filter, dropAll()) && !bytes.HasPrefix(filter, keepaliveOff()) {
		return err
	}
	return attachEncoded(fd, append(acceptProbes(next), filter...))
}

// marker leaves the accumulator at 0, as a filter expects.
func marker() []byte {
	return encode(unix.SockFilter{Code: unix.BPF_LD | unix.BPF_IMM, K: 0x73736921},
		unix.SockFilter{Code: unix.BPF_LD | unix.BPF_IMM})
}

// readFilter is rawFilter without the instructions of answerProbes.
func readFilter(fd int) ([]byte, error) {
	filter, err := rawFilter(fd)
	if probes := acceptProbes(0); len(filter) > len(probes) && bytes.HasPrefix(filter, probes[:instructionSize]) {
		filter = filter[len(probes):]
	}
	return filter, err
}

// rawFilter returns the encoded instructions of a socket's filter, if it has one.
func rawFilter(fd int) ([]byte, error) {
	n, err := sys.Getsockopt(fd, unix.SOL_SOCKET, unix.SO_GET_FILTER, nil)
	filter := make([]byte, n*instructionSize)
	if n > 0 {
		n, err = sys.Getsockopt(fd, unix.SOL_SOCKET, unix.SO_GET_FILTER, filter[:n]) // counts instructions
	}
	if errors.Is(err, unix.EACCES) {
		return nil, errors.New("the socket has an eBPF filter")
	} else if err != nil {
		return nil, fmt.Errorf("read the socket filter: %w", err)
	}
	return filter[:n*instructionSize], nil
}

// withoutPrefix removes what Deafen or TurnAway has added to a filter.
func withoutPrefix(filter []byte) []byte {
	if len(filter) == 0 || bytes.Equal(filter, dropAll()) || bytes.Equal(filter, keepaliveOff()) ||
		bytes.Equal(filter, append(dropSyn(), acceptAll()...)) {
		return nil
	}
	for _, prefix := range [][]byte{dropAll(), dropSyn(), keepaliveOff()} {
		if own, found := bytes.CutPrefix(filter, append(prefix, marker()...)); found {
			return own
		}
	}
	return filter
}

// programFilter returns the filter that the program has attached, if any.
func programFilter(fd int, tcp bool) ([]byte, error) {
	filter, err := readFilter(fd)
	switch {
	case err != nil || !tcp || len(filter) == 0:
		return filter, err
	case bytes.Equal(filter, dropAll()), bytes.Equal(filter, keepaliveOff()): // Hear would remove it
		return nil, errors.New("the socket has a filter that drops all packets")
	}
	return withoutPrefix(filter), nil
}

// prefixFilter makes a socket run prefix before the program's filter, or bare if there is none.
func prefixFilter(fd int, prefix, bare []byte) error {
	filter, err := readFilter(fd)
	if err != nil {
		return err
	} else if own := withoutPrefix(filter); len(own) > 0 {
		return attachEncoded(fd, slices.Concat(prefix, marker(), own))
	}
	return attachEncoded(fd, bare)
}

// Deafen has a socket drop all packets without an answer. It keeps its port, and the kernel resets nothing.
func Deafen(fd int) error {
	if !sendsKeepalives(fd) && !isKeepaliveOff(fd) {
		return prefixFilter(fd, dropAll(), dropAll())
	}
	if err := prefixFilter(fd, keepaliveOff(), keepaliveOff()); err != nil {
		return err
	}
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 0)
}

// TurnAway has a listener take no new connections; those that have begun are completed, and inherit the filter.
func TurnAway(fd int) error { return prefixFilter(fd, dropSyn(), append(dropSyn(), acceptAll()...)) }

// Hear undoes Deafen and TurnAway on a TCP socket.
func Hear(fd int) {
	filter, _ := readFilter(fd) // else it is the program's
	if bytes.HasPrefix(filter, keepaliveOff()) {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1) // any socket has it
	}
	switch own := withoutPrefix(filter); len(own) {
	case len(filter):
	case 0:
		detachFilter(fd)
	default:
		_ = attachEncoded(fd, own) // it is shorter than the filter that it replaces
	}
}

// Revive undoes what a move that was cut short has done to a socket of TCP, and leaves other files alone. Its program
// may run. A window that Describe has shut opens with the next segment of the peer, or by the probes of RFC 9293.
func Revive(fd int) {
	repairs, err := unix.GetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR)
	if err != nil {
		return
	}
	if Hear(fd); repairs != 0 {
		_ = unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_OFF)
	}
}
