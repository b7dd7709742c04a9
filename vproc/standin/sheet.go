package standin

import (
	"encoding/binary"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// sheet is a set of orders, and the memory that they point to.
type sheet struct {
	arena  sys.Arena
	orders []sys.Order
	used   int  // bytes of the memory
	full   bool // it did not fit
}

func (m *Maker) sheet() *sheet { return &sheet{arena: m.arena} }

// put copies b to the memory and returns where stand-ins see it.
func (s *sheet) put(b []byte) uint64 {
	at := sys.ArenaData + s.used
	if at+len(b)+8 > sys.ArenaSize {
		s.full = true
		return 0
	}
	copy(s.arena[at:], b)
	s.used += (len(b) + 7) &^ 7
	return sys.ArenaAddr + uint64(at)
}

// text puts a string as C has it.
func (s *sheet) text(v string) uint64 {
	b := make([]byte, len(v)+1)
	copy(b, v)
	return s.put(b)
}

// texts puts a list of strings as execve(2) takes it.
func (s *sheet) texts(list []string) uint64 { return s.pointers(s.each(list)) }

// each puts strings, and returns where they are.
func (s *sheet) each(list []string) []uint64 {
	at := make([]uint64, len(list))
	for i, v := range list {
		at[i] = s.text(v)
	}
	return at
}

// pointers puts a list that ends with NULL.
func (s *sheet) pointers(list []uint64) uint64 {
	b := make([]byte, 0, 8*(len(list)+1))
	for _, v := range list {
		b = binary.NativeEndian.AppendUint64(b, v)
	}
	return s.put(binary.NativeEndian.AppendUint64(b, 0))
}

// order adds a system call and returns its number.
func (s *sheet) order(flags uint64, nr uintptr, args ...uint64) int {
	o := sys.Order{Nr: nr, Flags: flags}
	copy(o.Args[:], args)
	return s.add(o)
}

// call adds a system call with its memory, which must not fail.
func (s *sheet) call(c sys.Call) int {
	o := sys.Order{Nr: c.Nr, Args: c.Args, Flags: sys.Needed}
	for _, m := range c.Mem {
		o.Args[m.Arg] = s.put(m.Data)
	}
	return s.add(o)
}

// The handlers for setAction.
const defaultAction, ignoreSignal = 0, 1

// setAction adds a call that sets the handler of a signal, without flags.
func (s *sheet) setAction(sig unix.Signal, handler uint64) {
	s.order(0, unix.SYS_RT_SIGACTION, uint64(sig), s.put(append(uint64Bytes(handler), make([]byte, 24)...)), 0, 8)
}

func (s *sheet) add(o sys.Order) int {
	if len(s.orders) == sys.MaxOrders {
		s.full = true
		return 0
	}
	s.orders = append(s.orders, o)
	return len(s.orders) - 1
}

// give has a stand-in begin with orders, whose number it returns.
func (m *Maker) give(s *standin, sh *sheet) (uint32, error) {
	if sh.full {
		return 0, unplaceable("the system call batch exceeds %d bytes", sys.ArenaSize)
	}
	n := m.arena.Give(int(s.pid), sh.orders)
	if err := unix.PidfdSendSignal(s.pidfd, unix.SIGUSR1, nil, 0); err != nil {
		m.drop(s)
		return 0, unplaceable("placeholder process %d: %w", s.pid, err)
	}
	return n, nil
}

// expectStart returns the number that a stand-in tells when it has executed its program. None is used twice: one
// passes over the orders that have the number of its last.
func (m *Maker) expectStart() uint32 { return m.arena.Give(0, nil) }

// carryOut has a stand-in carry out orders, and waits for it. One that does not is
// ended.
func (m *Maker) carryOut(s *standin, sh *sheet) error {
	n, err := m.give(s, sh)
	if err != nil {
		return err
	}
	const look = 50 * time.Millisecond
	for end := time.Now().Add(orderTime); ; {
		if err = m.arena.Await(n, look); err == nil {
			return nil
		}
		if !alive(s.pidfd) || time.Now().After(end) {
			m.end(s)
			return unplaceable("placeholder process %d: %w", s.pid, err)
		}
	}
}

// awaitResult is the error of a call that made a process: the new one may have
// carried out the rest before the old one has told.
func (m *Maker) awaitResult(s *standin, order int) (unix.Errno, error) {
	for end := time.Now().Add(orderTime); ; time.Sleep(10 * time.Microsecond) {
		if _, e, ran := m.arena.Result(order); ran {
			return e, nil
		}
		if !alive(s.pidfd) || time.Now().After(end) {
			m.end(s)
			return 0, unplaceable("placeholder process %d: %w", s.pid, unix.ETIMEDOUT)
		}
	}
}

// alive reports whether a process has not ended, a zombie counting as ended.
func alive(pidfd int) bool {
	p := []unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}
	n, err := unix.Poll(p, 0)
	return err != nil || n == 0
}

func int32Bytes(v int32) []byte { return binary.NativeEndian.AppendUint32(nil, uint32(v)) }

func uint64Bytes(v uint64) []byte { return binary.NativeEndian.AppendUint64(nil, v) }

func (s *standin) String() string { return fmt.Sprintf("placeholder process %d", s.pid) }
