package shared

import (
	"context"
	"encoding/json"
	"time"

	"ssi/cluster"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

const (
	keyRules = "/sys/sockets/rules" // rules, in JSON
	// methodHere is of the role: nothing → []api.SharedSocket.
	methodHere = "ssi.ipc.SharedSockets"
)

// Register gives the node daemon the methods of `ssi socket`.
func Register(local *api.Server, reg cluster.Registry) {
	local.Handle(api.MethodSocketShare, api.Limited(true, api.Answers(
		func(ctx context.Context, changes []api.SocketRule) (struct{}, error) {
			for {
				if err := change(ctx, reg, changes); !errno.Is(err, errno.Exists) {
					return struct{}{}, err
				}
			}
		})))
	local.Handle(api.MethodSocketList, api.Limited(false, api.Answers(
		func(ctx context.Context, _ struct{}) (list api.SocketList, err error) {
			rs, _ := readRules(reg.Stale())
			list.Rules = rs.all()
			role, err := api.DialPath(ctx, keeper.IODSocket)
			if err != nil {
				return list, errno.New(errno.Unavailable, "", 0,
					"this node cannot share sockets until it is restarted")
			}
			defer func() { _ = role.Close() }()
			err = role.Call(ctx, methodHere, struct{}{}, &list.Sockets)
			return list, err
		})))
}

func readRules(v registry.View) (_ rules, revision uint64) {
	e, err := v.Get(keyRules)
	if err != nil {
		return nil, 0
	}
	return decodeRules(e.Value), e.Mod
}

// change makes all changes or none. errno.Exists says that another one has come between.
func change(ctx context.Context, reg cluster.Registry, changes []api.SocketRule) error {
	view, err := reg.View(ctx)
	if err != nil {
		return err
	}
	rs, revision := readRules(view)
	for _, c := range changes {
		if rs, err = rs.change(c); err != nil {
			return err
		}
	}
	value, _ := json.Marshal(rs) // it has strings and flags only
	_, err = reg.Txn(ctx, true, []*registry.Compare{{Key: keyRules, Revision: revision}},
		registry.PutOp(keyRules, value, 0))
	return err
}

// followRules takes them from the node daemon and those after it, until ctx ends.
func (s *Sockets) followRules(ctx context.Context) {
	for range retry.Until(ctx, 10*time.Millisecond, time.Second) {
		c, err := api.Dial(ctx)
		if err != nil {
			continue
		}
		_ = c.Stream(ctx, api.MethodRegistryWatch, api.RegistryWatchParams{Prefix: keyRules},
			func(json.RawMessage) error { return s.fetchRules(ctx) }) // until it is killed
		_ = c.Close()
	}
}

func (s *Sockets) fetchRules(ctx context.Context) error {
	c, err := api.Dial(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	var reply api.RegistryGetReply
	err = c.Call(ctx, api.MethodRegistryGet, api.RegistryGetParams{Key: keyRules}, &reply)
	if err != nil && !errno.Is(err, errno.NotFound) {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.kept.Rules, s.rules, s.kept.Ruled = reply.KV.Value, decodeRules(reply.KV.Value), true
	s.poke()
	return nil
}
