package client

import (
	"encoding/json"
	"maps"
	"math/rand/v2"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/api"
)

// recordUnsent is recordLoss for a change whose loss the server may not know of. It tells the server, so that fsync(2)
// and syncfs(2) on other nodes fail too.
func (c *Client) recordUnsent(e unix.Errno, files ...rpc.Handle) {
	c.recordLoss(e, files...)
	for _, h := range files {
		n := c.getInode(h)
		n.lossID, n.unshared = rand.Uint64()|1, true
		c.saveErrors(n)
		c.shareLoss(n)
	}
}

// shareLoss sends the loss of a file to the server, if necessary and possible.
func (c *Client) shareLoss(n *inode) {
	if !n.unshared || c.conn == nil || !c.features.Has(rpc.Losses) {
		return
	}
	id := n.lossID
	c.startCall(&rpc.Request{Op: rpc.ReportLoss, File: n.handle, Offset: id}, func(reply *rpc.Reply) {
		if reply.Errno == 0 && n.lossID == id && c.handles[n.handle] == n {
			n.unshared = false
			c.saveErrors(n)
		}
	})
	c.flushSoon()
}

// cancelLossReports drops the reports of the previous connection, which an older server would not understand.
func (c *Client) cancelLossReports() {
	maps.DeleteFunc(c.calls, func(_ uint64, call *call) bool { return call.request.Op == rpc.ReportLoss })
}

func (c *Client) setLastLoss(e unix.Errno, n *inode) {
	c.status.Loss = api.CFSLoss{Time: time.Now(), File: n.path(), Cause: e.Error()}
	value, _ := json.Marshal(c.status.Loss) // plain data
	c.saveState(stateKey(keyLastLoss, 0, ""), value)
}
