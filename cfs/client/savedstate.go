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

// Suffixes of the names in the file descriptor store. The connection is stored last and dropped first, so its presence
// implies that of all the client's other files, except the root.
const (
	storedConn  = ".fuse"
	storedMount = ".mount"
	storedLog   = ".log"
	storedTable = ".table"
	storedRoot  = ".root"

	storedWBConn  = ".fuse2"
	storedWBMount = ".mount2"
)

// The state table records the kernel's state for the next process. Each entry is written before the kernel gets the
// reply. A key consists of one of these bytes and a number. The comments give the number, then the value.
const (
	keySession  = 's' // 0: a savedSession
	keyInode    = 'n' // node ID: token, flags (savedLinkable...), lookups, owner, handle
	keyName     = 'e' // node ID of a directory, and a name: the handle, or nothing for a negative entry
	keyOpen     = 'o' // file handle: a savedOpen, and the owners of its locks
	keyLocks    = 'l' // node ID: the inode's locks
	keyBacking  = 'b' // node ID: a savedBacking
	keyWBHandle = 'h' // file handle: openFile.wbHandle
	keyErrors   = 'E' // 0, and a handle: a savedErrors
	keyTold     = 'T' // PID, and the handle of a directory: a toldProcess
	keyCursor   = 'R' // file handle: errorCursor.sync, unless it is 0
	keyFailure  = 'F' // 0: a savedFailure
	keyDiskLoss = 'D' // 0: a savedDiskLoss
	keyLastLoss = 'W' // 0: Status.Loss in JSON
	keyProbed   = 'P' // 0: the kernel's stacks have passed the probe
)

// The flags of a saved inode.
const (
	savedLinkable = 1 << iota
	savedOwnerChanged
	savedSizeSynced
	savedBound
	savedDamaged
	savedNoPages
	savedUnpaged // inverted, because e6d5524d does not save it
	savedInterrupted
)

type savedSession struct {
	Session, Boot uint64
	Resume        bool
	Terms         fuse.Terms
}

type savedOpen struct {
	Node   uint64
	Flags  uint32
	Broken bool
}

type savedBacking struct {
	Backing int32
	WBInode uint64 // 0 if the backing file is on the server's disk
}

func (c *Client) storeFiles() error {
	k, name := c.config.Keeper, c.config.Name
	if err := errors.Join(c.dropStoredFiles(), k.Put(name+storedLog, c.log.File()),
		k.Put(name+storedTable, c.table.File()), k.Put(name+storedMount, c.mount)); err != nil {
		return err
	}
	if s := c.wbMount; s != nil {
		err := errors.Join(k.Put(name+storedWBMount, s.mount), k.Put(name+storedWBConn, s.conn.File()))
		if err != nil {
			return err
		}
	}
	return k.Put(name+storedConn, c.kernel.File())
}

func (c *Client) dropStoredFiles() (err error) {
	for _, file := range [...]string{storedConn, storedRoot, storedMount, storedLog, storedTable, storedWBConn,
		storedWBMount} {
		err = errors.Join(err, c.config.Keeper.Drop(c.config.Name+file))
	}
	return err
}

// adopt takes over the file system of an earlier process. It returns fs.ErrNotExist if there is none.
func (c *Client) adopt() error {
	var files [4]*os.File
	for i, name := range [...]string{storedConn, storedMount, storedLog, storedTable} {
		var err error
		if files[i], err = c.config.Keeper.Take(c.config.Name + name); err != nil {
			for _, f := range files[:i] {
				_ = f.Close()
			}
			return err
		}
	}
	c.mount = files[1]
	c.root, _ = c.config.Keeper.Take(c.config.Name + storedRoot) // if it is missing, openRoot opens it
	var errs [3]error
	c.log, errs[0] = journal.OpenLog(files[2])
	c.table, errs[1] = journal.OpenTable(files[3])
	entries, session := map[byte][][2][]byte{}, savedSession{}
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
		return fmt.Errorf("load the state of the previous daemon: %w", err)
	}
	if c.kernel.Resend() != nil { // the connection was aborted
		return fs.ErrNotExist
	}
	if session.Terms.Flags&fuse.Passthrough != 0 {
		if err := c.adoptWBMount(); err != nil {
			return err
		}
	}
	c.session, c.boot, c.resume, c.adopted = session.Session, session.Boot, session.Resume, true
	c.loadState(entries)
	c.loadErrors(entries)
	c.loadLeaseState(entries)
	for id := range c.inodes {
		if c.kernel.Retrieve(resendEndTag, id, 0, 0) == nil {
			break
		}
	}
	return c.loadLog()
}

func (c *Client) adoptWBMount() error {
	file, err := c.config.Keeper.Take(c.config.Name + storedWBConn)
	if err != nil {
		return err
	}
	conn, err := fuse.Adopt(file, wbMountTerms())
	if err != nil {
		return err
	}
	c.wbMount = &writeBackMount{conn: conn, inodes: map[uint64]*inode{}}
	c.wbMount.mount, err = c.config.Keeper.Take(c.config.Name + storedWBMount)
	if err == nil && conn.Resend() != nil {
		return fs.ErrNotExist
	}
	return err
}

// loadState rebuilds the inodes from the state table. It assumes that the kernel caches everything that it was allowed
// to.
func (c *Client) loadState(entries map[byte][][2][]byte) {
	number := binary.BigEndian.Uint64
	c.probed = len(entries[keyProbed]) > 0
	c.stacksUsable.Store(c.probed)
	for _, e := range entries[keyFailure] {
		wire.Decode(e[1], &c.failure)
	}
	backings := map[uint64]savedBacking{}
	for _, e := range entries[keyBacking] {
		var saved savedBacking
		wire.Decode(e[1], &saved)
		backings[number(e[0])] = saved
	}
	for _, e := range entries[keyInode] {
		r := wire.Reader{B: e[1]}
		mode, bits, lookups, uid := r.Uint(1), r.Uint(1), r.Uint(8), r.Uint(4)
		n := c.getInode(string(r.B))
		n.id, n.token, n.lookups, n.attr.UID = number(e[0]), token.Mode(mode), lookups, uint32(uid)
		n.linkable, n.ownerChanged, n.bound = bits&savedLinkable != 0, bits&savedOwnerChanged != 0,
			bits&savedBound != 0
		n.kernelAttr, n.hasPages = n.token != token.None, n.token != token.None
		n.padded, n.damaged = n.hasPages, bits&savedDamaged != 0
		n.paged, n.noPages = bits&savedUnpaged == 0, bits&savedNoPages != 0
		n.interrupted = bits&savedInterrupted != 0
		if n.dir != nil {
			n.dir.listed = true
		}
		saved := backings[n.id]
		if n.backing = saved.Backing; saved.WBInode != 0 {
			n.wb = newWBInode(saved.WBInode, unknownSize)
			n.wb.sizeSynced, c.wbMount.inodes[saved.WBInode] = bits&savedSizeSynced != 0, n
		}
		c.inodes[n.id], c.lastID = n, max(c.lastID, n.id)
		c.updateIdle(n)
	}
	for _, e := range entries[keyName] {
		if d := c.inodes[number(e[0])]; d != nil {
			d.dir.set(string(e[0][8:]), dentry{file: string(e[1]), inKernel: true})
		}
	}
	for _, e := range entries[keyOpen] {
		var saved savedOpen
		size := binary.Size(saved)
		wire.Decode(e[1][:size], &saved)
		if c.inodes[saved.Node] != nil {
			o := c.addOpen(c.inodes[saved.Node], number(e[0]), saved.Flags)
			o.revoked, o.owners = saved.Broken, make([]lockOwner, len(e[1][size:])/binary.Size(lockOwner{}))
			wire.Decode(e[1][size:], o.owners)
			if len(o.owners) > 0 {
				o.inode.addLocker(o)
			}
			if wb := o.inode.wb; wb != nil && o.revoked {
				wb.locksLost = true
			}
			o.inode.inCall = o.inode.writers > 0 && o.inode.token == token.Write && o.inode.wb == nil
			o.inode.mapped = true // the previous process may have been about to wake a futex waiter
			c.watchFutexes(o.inode)
		}
	}
	for _, e := range entries[keyWBHandle] {
		if o := c.opens[number(e[0])]; o != nil {
			o.wbHandle = number(e[1])
		}
	}
	for _, e := range entries[keyLocks] {
		locks := make([]lock.Lock, len(e[1])/binary.Size(lock.Lock{}))
		if n := c.inodes[number(e[0])]; n != nil && wire.Decode(e[1], locks) {
			for _, l := range locks {
				c.locks.Force(n.handle, l)
			}
		}
	}
}

func stateKey(kind byte, number uint64, name string) []byte {
	return append(binary.BigEndian.AppendUint64(append(make([]byte, 0, 64), kind), number), name...)
}

func (c *Client) saveState(key, value []byte) {
	if err := c.table.Put(key, value); err != nil && !c.tableFull {
		c.tableFull = true
		c.config.Log.Warn("cannot save state; the mount will not survive a daemon restart", "op", "cfs",
			"mount", c.config.Name, "err", err)
	}
}

func (c *Client) deleteState(kind byte, number uint64, name string) {
	_ = c.table.Delete(stateKey(kind, number, name)) // a leftover entry is harmless
}

func (c *Client) saveSession() {
	c.saveState(stateKey(keySession, 0, ""),
		wire.Append(nil, savedSession{c.session, c.boot, c.resume, c.kernel.Terms()}))
}

func (c *Client) saveInode(n *inode) {
	if n.id == 0 {
		return
	}
	value := append(make([]byte, 0, 64), byte(n.token), 0)
	if n.linkable {
		value[1] |= savedLinkable
	}
	if n.ownerChanged {
		value[1] |= savedOwnerChanged
	}
	if n.damaged {
		value[1] |= savedDamaged
	}
	if n.noPages {
		value[1] |= savedNoPages
	}
	if n.interrupted {
		value[1] |= savedInterrupted
	}
	if !n.paged {
		value[1] |= savedUnpaged
	}
	if n.bound {
		value[1] |= savedBound
	}
	if n.wb != nil && n.wb.sizeSynced {
		value[1] |= savedSizeSynced
	}
	value = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(value, n.lookups), n.attr.UID)
	c.saveState(stateKey(keyInode, n.id, ""), append(value, n.handle...))
}

func (c *Client) saveBacking(n *inode) {
	saved := savedBacking{Backing: n.backing}
	if n.wb != nil {
		saved.WBInode = n.wb.id
	}
	c.saveState(stateKey(keyBacking, n.id, ""), wire.Append(nil, saved))
}

func (c *Client) saveOpen(o *openFile) {
	c.saveCursor(o)
	value := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(make([]byte, 0, 16), o.inode.id), o.flags)
	value = append(value, 0)
	if o.revoked {
		value[12] = 1
	}
	if len(o.owners) > 0 {
		value = wire.Append(value, o.owners)
	}
	c.saveState(stateKey(keyOpen, o.handle, ""), value)
}

func (c *Client) saveLocks(n *inode) {
	if locks := c.locks.Locks(n.handle); len(locks) > 0 {
		c.saveState(stateKey(keyLocks, n.id, ""), wire.Append(nil, locks))
	} else {
		c.deleteState(keyLocks, n.id, "")
	}
}
