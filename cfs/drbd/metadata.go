package drbd

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

const (
	superblockSize = 4096
	// justCreated is the generation of a disk that has never had data.
	justCreated = 4
	// roleBit is set in the generation of a primary.
	roleBit = 1
)

// Disk is what a block device says of itself; without metadata only Room.
type Disk struct {
	Room       int64  // bytes for data
	ID         uint64 // of Create
	Consistent bool   // it is not in the middle of a resync

	// Generations of its data: the present one, the one since which it has written without its peer, and two
	// earlier ones. 0 is none.
	Generations [4]uint64
}

// Empty reports whether nobody has made it part of a mirror.
func (d Disk) Empty() bool { return d.ID == 0 && d.Generations == [4]uint64{} }

// Diverged reports whether it has been written to without its peer.
func (d Disk) Diverged() bool { return d.Consistent && d.Generations[1] != 0 }

// Examine reads a block device that is not attached. It fails for one that cannot be.
func Examine(path string) (Disk, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_EXCL|unix.O_NONBLOCK, 0)
	if err != nil {
		return Disk{}, err
	}
	defer func() { _ = f.Close() }()
	if readOnly, err := unix.IoctlGetUint32(int(f.Fd()), unix.BLKROGET); err != nil {
		return Disk{}, fmt.Errorf("%s: %w", path, unix.ENOTBLK)
	} else if readOnly != 0 {
		return Disk{}, fmt.Errorf("%s is read-only", path)
	}
	if err := unix.IoctlSetInt(int(f.Fd()), unix.BLKFLSBUF, 0); err != nil { // DRBD writes past the cache
		return Disk{}, fmt.Errorf("drop the cache of %s: %w", path, err)
	}
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil || size < superblockSize {
		return Disk{}, err
	}
	var b [superblockSize]byte
	if _, err := f.ReadAt(b[:], size&^(superblockSize-1)-superblockSize); err != nil {
		return Disk{}, err
	}
	return parseDisk(&b, size), nil
}

// parseDisk reads struct meta_data_on_disk of drivers/block/drbd/drbd_main.c.
func parseDisk(b *[superblockSize]byte, size int64) Disk {
	const (
		clean, unclean = 0x8374026b, 0x8374026c
		perBitmapByte  = 8 * 4096
		mebibyte       = 1 << 20 // is more than the rest of the metadata
	)
	d := Disk{Room: max(0, size-size/perBitmapByte-mebibyte) &^ (mebibyte - 1)}
	if magic := binary.BigEndian.Uint32(b[60:]); magic != clean && magic != unclean {
		return d
	}
	d.ID, d.Consistent = binary.BigEndian.Uint64(b[40:]), binary.BigEndian.Uint32(b[56:])&1 != 0
	for i := range d.Generations {
		if g := binary.BigEndian.Uint64(b[8+8*i:]) &^ roleBit; g != justCreated {
			d.Generations[i] = g
		}
	}
	return d
}
