package client

import (
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cfs/journal"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/testkit"
)

// Files that other nodes keep replacing must not fill the cache, and their removal must spare all other inodes.
func TestRevokedInodesAreDropped(t *testing.T) {
	c := &Client{handles: map[rpc.Handle]*inode{}}
	revoked := func(name string) *inode {
		n := c.getInode(name)
		n.token = token.Read
		c.downgrade(n, token.None)
		return n
	}
	cached, pinned, failed, used, known := revoked("cached"), revoked("pinned"), revoked("failed"), revoked("used"),
		revoked("known")
	cached.token, pinned.pins, failed.err, known.lookups = token.Read, 1, unix.EIO, 1
	c.updateIdle(known)
	awaited := revoked("awaited")
	awaited.users++
	for i := range 20 * trimAge {
		revoked(fmt.Sprint("file", i))
		c.getInode(used.handle)
	}
	if len(c.handles) > 2*trimAge {
		t.Errorf("%d inodes are cached", len(c.handles))
	}
	for _, n := range []*inode{cached, pinned, failed, used, known, awaited} {
		if c.handles[n.handle] != n {
			t.Errorf("the %s inode was dropped", n.handle)
		}
	}
}

// A directory grant lists changed names, often without tokens. No revocation reports the removal of those files.
func TestReplacedInodesAreDropped(t *testing.T) {
	c := &Client{handles: map[rpc.Handle]*inode{}}
	d := c.getInode("directory")
	d.dir = &directory{names: map[string]dentry{}}
	grant := func(name string, file rpc.Handle) {
		c.downgrade(d, token.None)
		c.handleGrant(d, &rpc.Reply{Count: 1, Entries: []rpc.Entry{{Token: token.Read}, {Name: name, File: file}}})
	}
	grant("unchanged", "unchanged")
	for i := range 10 * trimAge {
		grant("replaced", fmt.Sprint("replaced", i))
		grant("removed", fmt.Sprint("removed", i))
		grant("removed", "")
	}
	if len(c.handles) > 2*trimAge {
		t.Errorf("%d inodes are cached", len(c.handles))
	}
	if c.handles["unchanged"] == nil {
		t.Error("the inode of an unchanged name was dropped")
	}
}

// Errors that no program asks for must not fill the memory. Those of inodes that the kernel knows are kept.
func TestFailedInodesAreLimited(t *testing.T) {
	table, err := journal.CreateTable()
	testkit.Must(t, err)
	defer table.Close()
	c := &Client{handles: map[rpc.Handle]*inode{}, table: table}
	known := c.getInode("known")
	known.lookups = 1
	c.updateIdle(known)
	c.failFile(known, unix.EIO)
	for i := range maxIdle + 100 {
		c.failFile(c.getInode(fmt.Sprint("file", i)), unix.EIO)
	}
	if len(c.handles) > maxIdle+1 || !c.getInode("known").unreported() {
		t.Errorf("%d inodes are cached; the known one has error %d", len(c.handles), c.getInode("known").err)
	}
}
