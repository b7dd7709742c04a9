package standin

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
)

// Template is memory that one placeholder gets, and that those which it then forks share with it. It is loaded at most
// once. A failure is only logged, so the caller must check whether a process has it. Maker.Unload must follow.
type Template struct {
	Start, Size uint64              // a range of addresses that placeholders do not use
	Calls       []sys.Call          // map the memory within that range
	Fill        func(pid int) error // writes the content

	Files     []*os.File
	FileCalls func(index int, fd uint64) []sys.Call // maps one of Files, which the placeholder has open as fd

	used bool
}

// load gives a placeholder a template, unless that is nil or has been used.
func (m *Maker) load(s *standin, t *Template) {
	if t == nil || t.used || s.template != nil {
		return
	}
	t.used = true
	err := m.callAll(s, []sys.Call{{Nr: unix.SYS_MMAP, Args: [6]uint64{t.Start, t.Size, unix.PROT_NONE,
		unix.MAP_PRIVATE | unix.MAP_ANONYMOUS | unix.MAP_FIXED_NOREPLACE}}})
	if err == nil {
		s.template = t
		err = m.callAll(s, t.Calls)
	}
	if err == nil && len(t.Files) > 0 {
		err = m.mapFiles(s, t)
	}
	if err == nil {
		err = t.Fill(int(s.pid))
	}
	if err != nil {
		m.unload(s)
		m.c.Log.Warn("arriving processes get separate copies of the pages that they share",
			"op", "standin", "pid", s.pid, "err", err)
	}
}

// mapFiles lends a placeholder each file of a template, and has it map that.
func (m *Maker) mapFiles(s *standin, t *Template) error {
	daemon := sys.Call{Nr: unix.SYS_PIDFD_OPEN, Args: [6]uint64{uint64(os.Getpid())}}
	return m.withOpened(s, daemon, func(pidfd uint64) error {
		for i, f := range t.Files {
			get := sys.Call{Nr: unix.SYS_PIDFD_GETFD, Args: [6]uint64{pidfd, uint64(f.Fd())}}
			err := m.withOpened(s, get, func(fd uint64) error { return m.callAll(s, t.FileCalls(i, fd)) })
			if err != nil {
				return fmt.Errorf("map %s: %w", f.Name(), err)
			}
		}
		return nil
	})
}

// withOpened has a placeholder make a call that returns a descriptor, and close that after use.
func (m *Maker) withOpened(s *standin, open sys.Call, use func(fd uint64) error) error {
	if err := m.callAll(s, []sys.Call{open}); err != nil {
		return err
	}
	fd, _, _ := m.arena.Result(0)
	err := use(uint64(fd))
	return cmp.Or(err, m.callAll(s, []sys.Call{{Nr: unix.SYS_CLOSE, Args: [6]uint64{uint64(fd)}}}))
}

// callAll has a placeholder make system calls until one fails.
func (m *Maker) callAll(s *standin, calls []sys.Call) error {
	for some := range slices.Chunk(calls, sys.MaxOrders) {
		sh := m.sheet()
		for _, c := range some {
			sh.call(c)
		}
		if err := m.carryOut(s, sh); err != nil {
			return err
		}
		for i := range some {
			if _, e, _ := m.arena.Result(i); e != 0 {
				return e
			}
		}
	}
	return nil
}

// Unload removes a template from the placeholders that still have it.
func (m *Maker) Unload(t *Template) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.all {
		if s.template == t {
			m.unload(s)
		}
	}
}

func (m *Maker) unload(s *standin) {
	if t := s.template; t != nil && m.all[s.pid] == s {
		s.template = nil
		_ = m.callAll(s, []sys.Call{{Nr: unix.SYS_MUNMAP, Args: [6]uint64{t.Start, t.Size}}}) // else it has ended
	}
}

// templateOf returns the range of the template that the previous daemon has left in a placeholder, or nil. A
// placeholder has no other mapping without a name.
func templateOf(pid int32) (t *Template) {
	maps, _ := proc.File(int(pid), "maps") // else it has ended
	for line := range strings.Lines(string(maps)) {
		var start, end uint64
		if _, err := fmt.Sscanf(line, "%x-%x", &start, &end); err == nil && len(strings.Fields(line)) == 5 {
			t = cmp.Or(t, &Template{Start: start})
			t.Size = end - t.Start
		}
	}
	return t
}

// awaitPause waits until a placeholder is in ppoll(2), and so no longer reads the arena.
func awaitPause(s *standin) (err error) {
	if !poll.Until(context.Background(), orderTime, func() bool {
		var call proc.Syscall
		call, err = proc.ReadSyscall(int(s.pid))
		return err != nil || !call.Running && call.Nr == unix.SYS_PPOLL
	}) {
		return unix.ETIMEDOUT
	}
	return err
}
