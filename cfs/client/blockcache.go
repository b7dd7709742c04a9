package client

import (
	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/fuse"
)

const (
	blockSize = rpc.Block
	maxCached = 32 << 20
)

// caches is what the client keeps of a file under its token, beside attributes and names.
type caches struct {
	// blocks are for small reads of a file that is open to write, which bypass the page cache. By their offset; zeros
	// follow the end of the file.
	blocks     map[uint64][]byte
	xattrs     map[string]xattr
	generation uint64 // count changes: an answer that is older than one is not kept
}

func (c *Client) dropCaches(n *inode) {
	if n.blocks != nil {
		c.blocks -= len(n.blocks)
		delete(c.cached, n)
	}
	n.caches = caches{generation: n.generation + 1}
}

// readBlocks reads bytes that a held file has.
func (q *request) readBlocks(n *inode, offset, size uint64) ([]byte, unix.Errno) {
	data := make([]byte, 0, size)
	for end := offset + size; offset < end; {
		at := offset &^ (blockSize - 1)
		block := n.blocks[at]
		if block == nil {
			generation := n.generation
			got, e := q.fetch(n, at, blockSize)
			if e != 0 {
				return nil, e
			}
			block = padBlock(got.Data)
			if generation == n.generation {
				q.cacheBlock(n, at, block)
			}
		}
		part := block[offset-at : min(end-at, blockSize)]
		data, offset = append(data, part...), offset+uint64(len(part))
	}
	return data, 0
}

// padded is a block that begins with some data.
func padBlock(data []byte) []byte {
	block := make([]byte, blockSize)
	copy(block, data)
	return block
}

// wantedBlock is the end of the block with which a small Read begins; else 0.
func (q *request) wantedBlock() uint64 {
	if in := q.IO(); q.Op == fuse.Read && in.Size <= blockSize && in.Flags&unix.O_DIRECT == 0 {
		return in.Offset&^(blockSize-1) + blockSize
	}
	return 0
}

func (c *Client) cacheBlock(n *inode, at uint64, block []byte) {
	for other := range c.cached { // any
		if c.blocks < maxCached/blockSize {
			break
		}
		c.dropCaches(other)
	}
	if n.blocks == nil {
		n.blocks, c.cached[n] = map[uint64][]byte{}, true
	}
	if n.blocks[at] == nil {
		c.blocks++
	}
	n.blocks[at] = block
}

// patch writes to the blocks that are kept.
func (n *inode) updateBlocks(offset uint64, data []byte) {
	for at := offset &^ (blockSize - 1); n.blocks != nil && at < offset+uint64(len(data)); at += blockSize {
		if block, from := n.blocks[at], max(at, offset); block != nil {
			copy(block[from-at:], data[from-offset:])
		}
	}
}
