package migrate

import (
	"context"
	"encoding/binary"
	"errors"
	"net"

	"ssi/internal/id"
	"ssi/vproc/rexec/protocol"
)

// dial opens a direct stream; see EngineConfig.Dial.
func (eng *Engine) dial(ctx context.Context, n id.Node, connType byte) (net.Conn, error) {
	if eng.c.Dial == nil {
		return nil, errors.ErrUnsupported
	}
	return eng.c.Dial(ctx, n, connType)
}

// connectDirect gives each process a direct stream to its target, which closes when ctx ends. It reports whether it
// could.
func (g group) connectDirect(ctx context.Context, eng *Engine) bool {
	for _, m := range g {
		if m.connect(ctx, eng) != nil {
			return false
		}
	}
	return true
}

func (m *source) connect(ctx context.Context, eng *Engine) error {
	connType := byte(protocol.ConnMigration)
	if m.recalled != 0 || m.AsIfUp && m.DryRun {
		connType = protocol.ConnRecall
	}
	conn, err := eng.dial(ctx, m.To, connType)
	if err == nil {
		context.AfterFunc(ctx, func() { _ = conn.Close() })
		m.setStream(conn)
	}
	return err
}

// openTunnel starts to open a packet tunnel to the owner of a socket, unless there is one. It does not block.
func (eng *Engine) openTunnel(owner id.Node) {
	eng.tunnelsMu.Lock()
	defer eng.tunnelsMu.Unlock()
	if eng.tunnels[owner] || eng.ctx.Err() != nil {
		return
	}
	eng.tunnels[owner] = true
	eng.dialers.Go(func() {
		switch conn, err := eng.dial(eng.ctx, owner, protocol.ConnGuestTunnel); {
		case err == nil:
			eng.steering.ServeOwner(owner, conn)
		case errors.Is(err, errors.ErrUnsupported):
			node := binary.BigEndian.AppendUint16(nil, uint16(owner))
			eng.c.Notify(protocol.Message(protocol.MsgOpenTunnel, node...))
		} // after other errors, package steer asks again
		eng.tunnelsMu.Lock()
		defer eng.tunnelsMu.Unlock()
		delete(eng.tunnels, owner)
	})
}
