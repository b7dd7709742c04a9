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

// caches holds the file data and extended attributes that the client caches under a token.
type caches struct {
	// blocks serves small reads of a file that is open for writing, which bypass the page cache. The key is the
	// offset. The last block is padded with zeros.
	blocks     map[uint64][]byte
	content    *content
	xattrs     map[string]xattr
	generation uint64 // counts changes; a reply that predates a change is not cached
}

func (s *caches) cachesData() bool { return s.blocks != nil || s.content != nil }

func (c *Client) dropCaches(n *inode) {
	c.dropContent(n)
	if n.blocks != nil {
		c.blocks -= len(n.blocks)
		delete(c.cached, n)
	}
	n.caches = caches{generation: n.generation + 1}
}

// readBlocks reads through the block cache. The range must lie within the held file.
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

// padBlock returns a copy of data, padded with zeros to a full block.
func padBlock(data []byte) []byte {
	block := make([]byte, blockSize)
	copy(block, data)
	return block
}

// wantedBlock returns the end offset of the block in which a small Read starts, or 0 for other requests.
func (q *request) wantedBlock() uint64 {
	if in := q.IO(); q.Op == fuse.Read && in.Size <= blockSize && in.Flags&unix.O_DIRECT == 0 {
		return in.Offset&^(blockSize-1) + blockSize
	}
	return 0
}

func (c *Client) cacheBlock(n *inode, at uint64, block []byte) {
	for other := range c.cached { // evict in arbitrary order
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

// updateBlocks applies a write to the cached blocks.
func (n *inode) updateBlocks(offset uint64, data []byte) {
	for at := offset &^ (blockSize - 1); n.blocks != nil && at < offset+uint64(len(data)); at += blockSize {
		if block, from := n.blocks[at], max(at, offset); block != nil {
			copy(block[from-at:], data[from-offset:])
		}
	}
}
