package special

import (
	"context"
	"io"

	"ssi/internal/api"
	"ssi/internal/keeper"
)

// MethodHoldFifo is a method of iod for root, which takes a FifoID and upgrades the connection.
const MethodHoldFifo = "ssi.ipc.HoldFifo"

// FifoID identifies a FIFO on this node, as stat(2) does.
type FifoID struct {
	Device uint64 `json:"device"`
	Inode  uint64 `json:"inode"`
}

// HoldFifo makes new opens of a FIFO that this node reads wait, on all nodes, until the result is closed or iod exits.
// It returns when the writers that were in their open have a descriptor. An earlier release of iod answers with
// errno.NotFound.
func HoldFifo(ctx context.Context, fifo FifoID) (io.Closer, error) {
	c, err := api.DialPath(ctx, keeper.IODSocket)
	if err != nil {
		return nil, err
	}
	conn, err := c.Upgrade(ctx, MethodHoldFifo, fifo, &struct{}{})
	if err != nil {
		_ = c.Close()
		return nil, err
	}
	return conn, nil
}
