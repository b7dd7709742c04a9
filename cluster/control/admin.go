package control

import (
	"context"

	"ssi/cluster/pki"
	"ssi/internal/api"
	"ssi/internal/errno"
)

func (c *Control) token(ctx context.Context, p api.TokenParams) (reply api.TokenReply, err error) {
	ttl, role := p.TTL, pki.RoleNode
	if ttl == 0 {
		ttl = api.DefaultTokenTTL
	}
	if ttl < 0 || ttl > api.MaxTokenTTL {
		return reply, errno.New(errno.Invalid, "token", 0, "a token can be valid for at most %v", api.MaxTokenTTL)
	}
	if p.Witness {
		role = pki.RoleWitness
	}
	t, addrs, err := c.Cluster.NewToken(ctx, p.Node, role, ttl)
	if err != nil {
		return reply, err
	}
	return api.TokenReply{Token: t.Secret(), Expires: t.Expiry, Addrs: addrs}, nil
}

func (c *Control) revoke(ctx context.Context, p api.RevokeParams) (api.RevokeReply, error) {
	return api.RevokeReply{Node: p.Node}, c.Cluster.Revoke(ctx, p.Node, p.Cause)
}

func (c *Control) rotateCA(ctx context.Context, _ struct{}) (api.RotateCAReply, error) {
	return c.Cluster.RotateCA(ctx)
}

func (c *Control) force(ctx context.Context, p api.ForceParams) (api.ForceReply, error) {
	recovery, lost, err := c.Cluster.Force(ctx, p.Cause)
	return api.ForceReply{Recovery: recovery, Lost: lost}, err
}

func (c *Control) rejoin(ctx context.Context, _ struct{}) (api.RejoinReply, error) {
	aside, err := c.Cluster.Rejoin(ctx)
	return api.RejoinReply{Aside: aside}, err
}
