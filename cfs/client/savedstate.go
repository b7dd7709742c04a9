package client

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"ssi/cfs/journal"
	"ssi/cfs/lock"
	"ssi/cfs/token"
	"ssi/internal/fuse"
	"ssi/internal/wire"
)

// The kept files. The connection is kept last and dropped first: with it, all are there that the client has,
// but the root.
const (
	keptConn  = ".fuse"
	keptMount = ".mount"
	keptLog   = ".log"
	keptTable = ".table"
	keptRoot  = ".root"

	keptSecondConn  = ".fuse2"
	keptSecondMount = ".mount2"
)

// The table has what the kernel believes, and so the next process must know. A key is one of these, and a number.
// Each is written before the kernel is told.
const (
	keySession = 's' // 0: a keptSession
	keyNode    = 'n' // its ID: token, bits (keptLinkable...), lookups, owner, handle
	keyName    = 'e' // the ID of a directory, and a name: the handle, if it is not absent
	keyOpen    = 'o' // its file handle: a keptOpen, and the owners of its locks
	keyLocks   = 'l' // the ID of a node: its locks
	keyBacking = 'b' // the ID of a node: a keptBacking
	keyHeir    = 'h' // a file handle: open.heir
	keyProbed  = 'P' // 0: the kernel's stacks have passed the probe
)

const keptLinkable, keptReowned, keptFitted, keptBound, keptDamaged = 1, 2, 4, 8, 16

type keptSession struct {
	Session, Boot uint64
	Resume        bool
	Terms         fuse.Terms
}

type keptOpen struct {
	Node   uint64
	Flags  uint32
	Broken bool
}

type keptBacking struct {
	Backing int32
	Twin    uint64 // 0: it is on the disk
}

func (c *Client) keepFiles() error {
	k, name := c.config.Keeper, c.config.Name
	if err := errors.Join(c.dropFiles(), k.Put(name+keptLog, c.log.File()), k.Put(name+keptTable, c.table.File()),
		k.Put(name+keptMount, c.mount)); err != nil {
		return err
	}
	if s := c.second; s != nil {
		err := errors.Join(k.Put(name+keptSecondMount, s.mount), k.Put(name+keptSecondConn, s.conn.File()))
		if err != nil {
			return err
		}
	}
	return k.Put(name+keptConn, c.kernel.File())
}

func (c *Client) dropFiles() (err error) {
	for _, file := range [...]string{keptConn, keptRoot, keptMount, keptLog, keptTable, keptSecondConn,
		keptSecondMount} {
		err = errors.Join(err, c.config.Keeper.Drop(c.config.Name+file))
	}
	return err
}

// adopt goes on with the file system of an earlier process. It fails with fs.ErrNotExist if there is none.
func (c *Client) adopt() error {
	var files [4]*os.File
	for i, name := range [...]string{keptConn, keptMount, keptLog, keptTable} {
		var err error
		if files[i], err = c.config.Keeper.Take(c.config.Name + name); err != nil {
			for _, f := range files[:i] {
				_ = f.Close()
			}
			return err
		}
	}
	c.mount = files[1]
	c.root, _ = c.config.Keeper.Take(c.config.Name + keptRoot) // else it is opened
	var errs [3]error
	c.log, errs[0] = journal.OpenLog(files[2])
	c.table, errs[1] = journal.OpenTable(files[3])
	entries, session := map[byte][][2][]byte{}, keptSession{}
	if errs[1] == nil {
		for key, value := range c.table.All() {
			entries[key[0]] = append(entries[key[0]], [2][]byte{key[1:], value})
		}
	}
	for _, e := range entries[keySession] {
		wire.Decode(e[1], &session)
	}
	c.kernel, errs[2] = fuse.Adopt(files[0], session.Terms)
	if err := errors.Join(errs[:]...); err != nil {
		return fmt.Errorf("what the last daemon has left: %w", err)
	}
	if c.kernel.Resend() != nil { // somebody has aborted the connection
		return fs.ErrNotExist
	}
	if session.Terms.Flags&fuse.Passthrough != 0 {
		if err := c.adoptSecond(); err != nil {
			return err
		}
	}
	c.session, c.boot, c.resume, c.adopted = session.Session, session.Boot, session.Resume, true
	c.load(entries)
	c.loadLeaseState(entries)
	for id := range c.nodes {
		if c.kernel.Retrieve(lastResent, id, 0, 0) == nil {
			break
		}
	}
	return c.loadLog()
}

func (c *Client) adoptSecond() error {
	file, err := c.config.Keeper.Take(c.config.Name + keptSecondConn)
	if err != nil {
		return err
	}
	conn, err := fuse.Adopt(file, secondTerms())
	if err != nil {
		return err
	}
	c.second = &second{conn: conn, nodes: map[uint64]*node{}}
	c.second.mount, err = c.config.Keeper.Take(c.config.Name + keptSecondMount)
	if err == nil && conn.Resend() != nil {
		return fs.ErrNotExist
	}
	return err
}

// load makes the nodes of a table. All that the kernel may have of them, it is taken to have.
func (c *Client) load(entries map[byte][][2][]byte) {
	number := binary.BigEndian.Uint64
	c.probed = len(entries[keyProbed]) > 0
	c.stacksUsable.Store(c.probed)
	backings := map[uint64]keptBacking{}
	for _, e := range entries[keyBacking] {
		var kept keptBacking
		wire.Decode(e[1], &kept)
		backings[number(e[0])] = kept
	}
	for _, e := range entries[keyNode] {
		r := wire.Reader{B: e[1]}
		mode, bits, lookups, uid := r.Uint(1), r.Uint(1), r.Uint(8), r.Uint(4)
		n := c.node(string(r.B))
		n.id, n.token, n.lookups, n.attr.UID = number(e[0]), token.Mode(mode), lookups, uint32(uid)
		n.linkable, n.reowned, n.bound = bits&keptLinkable != 0, bits&keptReowned != 0, bits&keptBound != 0
		n.kernelAttr, n.paged = n.token != token.None, n.token != token.None
		n.padded, n.damaged = n.paged, bits&keptDamaged != 0
		if n.dir != nil {
			n.dir.listed = true
		}
		kept := backings[n.id]
		if n.backing = kept.Backing; kept.Twin != 0 {
			n.twin = newTwin(kept.Twin, unknownSize)
			n.twin.fitted, c.second.nodes[kept.Twin] = bits&keptFitted != 0, n
		}
		c.nodes[n.id], c.lastID = n, max(c.lastID, n.id)
		c.tidy(n)
	}
	for _, e := range entries[keyName] {
		if d := c.nodes[number(e[0])]; d != nil {
			d.dir.set(string(e[0][8:]), dentry{file: string(e[1]), kernel: true})
		}
	}
	for _, e := range entries[keyOpen] {
		var kept keptOpen
		size := binary.Size(kept)
		wire.Decode(e[1][:size], &kept)
		if c.nodes[kept.Node] != nil {
			o := c.addOpen(c.nodes[kept.Node], number(e[0]), kept.Flags)
			o.broken, o.owners = kept.Broken, make([]owner, len(e[1][size:])/binary.Size(owner{}))
			wire.Decode(e[1][size:], o.owners)
			if len(o.owners) > 0 {
				o.node.addLocker(o)
			}
			if t := o.node.twin; t != nil && o.broken {
				t.broken = true
			}
			o.node.inCall = o.node.writers > 0 && o.node.token == token.Write && o.node.twin == nil
			o.node.mapped = true // the last process may have been about to wake somebody
			c.doubt(o.node)
		}
	}
	for _, e := range entries[keyHeir] {
		if o := c.opens[number(e[0])]; o != nil {
			o.heir = number(e[1])
		}
	}
	for _, e := range entries[keyLocks] {
		locks := make([]lock.Lock, len(e[1])/binary.Size(lock.Lock{}))
		if n := c.nodes[number(e[0])]; n != nil && wire.Decode(e[1], locks) {
			for _, l := range locks {
				c.locks.Force(n.handle, l)
			}
		}
	}
}

func key(kind byte, number uint64, name string) []byte {
	return append(binary.BigEndian.AppendUint64(append(make([]byte, 0, 64), kind), number), name...)
}

func (c *Client) put(key, value []byte) {
	if err := c.table.Put(key, value); err != nil && !c.unkept {
		c.unkept = true
		c.config.Log.Warn("the mount will not survive its daemon", "op", "cfs", "mount", c.config.Name, "err", err)
	}
}

func (c *Client) unkeep(kind byte, number uint64, name string) {
	_ = c.table.Delete(key(kind, number, name)) // too much does no harm
}

func (c *Client) keepSession() {
	c.put(key(keySession, 0, ""), wire.Append(nil, keptSession{c.session, c.boot, c.resume, c.kernel.Terms()}))
}

func (c *Client) keepNode(n *node) {
	if n.id == 0 {
		return
	}
	value := append(make([]byte, 0, 64), byte(n.token), 0)
	if n.linkable {
		value[1] |= keptLinkable
	}
	if n.reowned {
		value[1] |= keptReowned
	}
	if n.damaged {
		value[1] |= keptDamaged
	}
	if n.bound {
		value[1] |= keptBound
	}
	if n.twin != nil && n.twin.fitted {
		value[1] |= keptFitted
	}
	value = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(value, n.lookups), n.attr.UID)
	c.put(key(keyNode, n.id, ""), append(value, n.handle...))
}

func (c *Client) keepBacking(n *node) {
	kept := keptBacking{Backing: n.backing}
	if n.twin != nil {
		kept.Twin = n.twin.id
	}
	c.put(key(keyBacking, n.id, ""), wire.Append(nil, kept))
}

func (c *Client) keepOpen(o *open) {
	value := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(make([]byte, 0, 16), o.node.id), o.flags)
	value = append(value, 0)
	if o.broken {
		value[12] = 1
	}
	if len(o.owners) > 0 {
		value = wire.Append(value, o.owners)
	}
	c.put(key(keyOpen, o.handle, ""), value)
}

func (c *Client) keepLocks(n *node) {
	if locks := c.locks.Locks(n.handle); len(locks) > 0 {
		c.put(key(keyLocks, n.id, ""), wire.Append(nil, locks))
	} else {
		c.unkeep(keyLocks, n.id, "")
	}
}
