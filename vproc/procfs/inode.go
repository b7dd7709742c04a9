package procfs

import (
	"math"

	"ssi/internal/id"
)

// Inode numbers have 32 bits, as in proc(5). A larger one makes readdir(3) and stat(2) fail with EOVERFLOW in 32-bit
// programs without large-file support. The numbers are derived from node IDs, so they survive a restart:
//
//	below firstHashed       the fixed IDs
//	below firstProcessDir   a hash of the node ID
//	from firstProcessDir    the directory of a process: far 1 bit | remote 1 | pid 22
const (
	firstHashed     = 1 << 8
	firstProcessDir = 1<<32 - 1<<(pidBits+2)
)

// inodeNumber returns st_ino for a node ID.
func inodeNumber(n uint64) uint64 {
	if n < firstHashed {
		return n
	}
	if i := split(n); i.isProcessDir() {
		inode := firstProcessDir | uint64(i.pid)
		if i.kind == kindRemote {
			inode |= 1 << pidBits
		}
		if i.far {
			inode |= 2 << pidBits
		}
		return inode
	}
	const golden = 0x9e3779b97f4a7c15 // multiplicative hashing keeps neighbouring IDs apart
	return firstHashed + (n*golden)>>32%(firstProcessDir-firstHashed)
}

func (i ident) isProcessDir() bool {
	return i.kind == kindRemote && i.rest == fileDir || i.kind == kindLocal && !i.far && i.rest == hereDir
}

// processOfInode returns the process whose directory has an inode number.
func processOfInode(inode uint64) (id.PID, bool) {
	if i := split(inode); inode > math.MaxUint32 { // opened before an upgrade, when the number was the node ID
		return i.pid, i.isProcessDir()
	}
	return id.PID(inode & (1<<pidBits - 1)), inode >= firstProcessDir
}
