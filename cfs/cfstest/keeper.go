package cfstest

import (
	"fmt"
	"io/fs"
	netrpc "net/rpc"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// keptFile names a kept file in a call; for Put, also the descriptor that a process has of it.
type keptFile = struct {
	Node    int
	Name    string
	PID, FD int
}

// keeper is the client.Keeper of a daemon. Each side fetches the descriptors of the other by pidfd_getfd(2).
type keeper struct {
	parent *netrpc.Client
	node   int
}

func (k keeper) Put(name string, f *os.File) error {
	return sys.Control(f, func(fd int) error {
		return k.parent.Call("Parent.Put", keptFile{k.node, name, os.Getpid(), fd}, &none{})
	})
}

func (k keeper) Take(name string) (*os.File, error) {
	var fd int
	if err := k.parent.Call("Parent.Take", keptFile{Node: k.node, Name: name}, &fd); err != nil {
		return nil, err
	}
	if fd < 0 {
		return nil, fs.ErrNotExist
	}
	fd, err := fetch(os.Getppid(), fd)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

func (k keeper) Drop(name string) error {
	return k.parent.Call("Parent.Drop", keptFile{Node: k.node, Name: name}, &none{})
}

// fetch duplicates a descriptor of another process.
func fetch(pid, fd int) (int, error) {
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err == nil {
		fd, err = unix.PidfdGetfd(pidfd, fd, 0)
		_ = unix.Close(pidfd)
	}
	if err != nil {
		return -1, fmt.Errorf("fetch a descriptor of process %d: %w", pid, err)
	}
	return fd, nil
}

// Put keeps a file.
func (p *parent) Put(f keptFile, _ *none) error {
	fd, err := fetch(f.PID, f.FD)
	if err == nil {
		p.keep(keptName{f.Node, f.Name}, fd)
	}
	return err
}

// Take tells the descriptor of a kept file, or -1.
func (p *parent) Take(f keptFile, fd *int) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	*fd = -1
	if kept, ok := p.kept[keptName{f.Node, f.Name}]; ok {
		*fd = kept
	}
	return nil
}

// Drop closes a kept file.
func (p *parent) Drop(f keptFile, _ *none) error {
	p.keep(keptName{f.Node, f.Name}, -1)
	return nil
}

// keep replaces what is kept under a name; -1 is nothing.
func (p *parent) keep(name keptName, fd int) {
	p.mu.Lock()
	old, had := p.kept[name]
	if p.kept[name] = fd; fd < 0 {
		delete(p.kept, name)
	}
	p.mu.Unlock()
	if had {
		_ = unix.Close(old)
	}
}

func (p *parent) dropAll(node int) {
	var names []keptName
	p.mu.Lock()
	for name := range p.kept {
		if name.node == node {
			names = append(names, name)
		}
	}
	p.mu.Unlock()
	for _, name := range names {
		p.keep(name, -1)
	}
}
