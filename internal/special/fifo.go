package special

import (
	"context"
	"fmt"
	"io"
	"syscall"
	"time"

	"ssi/internal/api"
	"ssi/internal/keeper"
)

// MethodHoldFifo is a method of iod for root, which takes a FifoID and upgrades the connection. iod sends one byte
// when it has stored the hold.
const MethodHoldFifo = "ssi.ipc.HoldFifo"

// FifoID identifies a FIFO on this node, as stat(2) does.
type FifoID struct {
	Device uint64 `json:"device"`
	Inode  uint64 `json:"inode"`
}

// Held is the reply of MethodHoldFifo.
type Held struct {
	// Linked reports that the readers are on another node, which has all the data that was written on this one.
	Linked bool `json:"linked,omitempty"`
}

// FifoHold is a connection to iod. The hold lasts until its last descriptor is closed, even if iod restarts.
type FifoHold interface {
	io.Closer
	syscall.Conn
}

// HoldFifo makes new opens of a FIFO wait until the result is closed: on this node, and those of the other end on
// all nodes.
// It returns when the writers that were in their open have a descriptor. An earlier release of iod answers with
// errno.NotFound.
func HoldFifo(ctx context.Context, fifo FifoID) (_ FifoHold, held Held, _ error) {
	c, err := api.DialPath(ctx, keeper.IODSocket)
	if err != nil {
		return nil, held, err
	}
	conn, err := c.Upgrade(ctx, MethodHoldFifo, fifo, &held)
	if err != nil {
		_ = c.Close()
		return nil, held, err
	}
	defer context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Now()) })()
	if _, err := io.ReadFull(conn, make([]byte, 1)); err != nil {
		_ = conn.Close()
		return nil, held, fmt.Errorf("iod has not confirmed the hold on the FIFO: %w", err)
	}
	return conn.(FifoHold), held, nil
}
