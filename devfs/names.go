package devfs

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"ssi/devfs/remote"
	"ssi/internal/fuse"
	"ssi/internal/id"
)

const maxNames = 1 << 17

// name is all that the kernel takes for unchanging of a file of the tree.
type name struct {
	Node  id.Node
	Path  string // below /dev
	Type  uint32 // S_IFDIR and so on
	Same  uint64 `json:",omitempty"` // the number of a device of class.Local
	Plain bool   `json:",omitempty"` // a device that is shown as a regular file
	Relay bool   `json:",omitempty"` // a directory or link of controlDir

	Context bool `json:",omitempty"` // it is, or is in, the /dev of processes that have come from Node: context.go
}

// public is how users call it.
func (n name) public() string { return path.Join("/cluster/node"+n.Node.String(), "dev", n.Path) }

// inode is a file of the tree.
type inode struct {
	name
	id    uint64
	index uint32                       // of a disk: its number among those of nbd
	last  atomic.Pointer[remote.Entry] // what its node has last said of it
	opens atomic.Int32                 // files of it that are open or being opened

	terminal atomic.Int32 // the number of its relay, as proc_pid_stat(5) has it

	turn  chan struct{} // a lock of the following
	char  *char
	disk  *disk
	relay *relay
}

func (n *inode) lock(ctx context.Context) error {
	select {
	case n.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return unix.EINTR
	}
}

func (n *inode) unlock() { <-n.turn }

// names gives each name a number for as long as the node runs, since the kernel may have it from an earlier life of
// the role. They are the lines of a file in memory.
type names struct {
	mu     sync.Mutex
	file   *os.File
	size   int64
	all    []*inode
	byName map[name]*inode
	disks  uint32
}

func openNames(path string) (*names, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	t := &names{file: f, byName: map[name]*inode{}}
	text, err := io.ReadAll(f)
	for line := range bytes.Lines(text) {
		var n name
		if line[len(line)-1] != '\n' || json.Unmarshal(line, &n) != nil { // the kernel has not heard of it
			break
		}
		t.add(n)
		t.size += int64(len(line))
	}
	return t, err
}

func (t *names) add(n name) *inode {
	i := &inode{name: n, id: fuse.Root + 1 + uint64(len(t.all)), turn: make(chan struct{}, 1)}
	if n.Type == unix.S_IFBLK {
		i.index = remote.FirstDisk + t.disks
		t.disks++
	}
	t.all, t.byName[n] = append(t.all, i), i
	return i
}

// find is the inode of a name, or a new one.
func (t *names) find(n name) (*inode, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if i := t.byName[n]; i != nil {
		return i, nil
	} else if len(t.all) == maxNames {
		return nil, unix.ENFILE
	}
	line, err := json.Marshal(n)
	if err == nil {
		_, err = t.file.WriteAt(append(line, '\n'), t.size)
	}
	if err != nil {
		return nil, fmt.Errorf("note %s: %w", n.public(), err)
	}
	t.size += int64(len(line)) + 1
	return t.add(n), nil
}

// get is that of a number; nil for the root.
func (t *names) get(number uint64) *inode {
	t.mu.Lock()
	defer t.mu.Unlock()
	if at := number - fuse.Root - 1; at < uint64(len(t.all)) {
		return t.all[at]
	}
	return nil
}
