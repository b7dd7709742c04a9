package web

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/pem"
	"time"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/errno"
)

func (s *Service) register(local *api.Server) {
	local.Handle(api.MethodWebStatus, api.Limited(false, api.Answers(s.tell)))
	local.Handle(api.MethodWebLogin, api.Limited(false, api.With(s.login)))
	local.Handle(api.MethodWebSwitch, api.Limited(true, api.Answers(s.turn)))
	local.Handle(api.MethodWebLogout, api.Limited(true, api.Answers(s.logout)))
	local.Handle(api.MethodWebToken, api.Limited(true, api.Answers(s.token)))
}

func (s *Service) tell(ctx context.Context, _ struct{}) (api.WebStatus, error) {
	now := s.apply(ctx)
	if all, _ := s.secrets(); all.CA != nil {
		now.CA = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: all.CA}))
	}
	return now, nil
}

func (s *Service) turn(ctx context.Context, p api.WebSwitchParams) (api.WebStatus, error) {
	settings := config.Web{Listen: p.Listen, Names: p.Names}
	settings.Normalize()
	p.Listen, p.Names = settings.Listen, settings.Names
	if key, err := settings.Check(); err != nil {
		return api.WebStatus{}, errno.New(errno.Invalid, "", 0, "%s: %w", key, err)
	}
	if _, err := s.Cluster.Registry().Put(ctx, true, api.KeyWeb, encode(p), 0); err != nil {
		return api.WebStatus{}, err
	}
	return s.tell(ctx, struct{}{})
}

func (s *Service) login(ctx context.Context, c *api.Call, p api.WebLoginParams) error {
	status := s.apply(ctx)
	if status.URL == "" {
		return errno.New(errno.Unavailable, "", 0, "this node does not serve the web view: %s",
			cmp.Or(status.Error, "enable it with `ssi web on`"))
	}
	all, _ := s.secrets()
	who, now := session{UID: c.Peer.UID, Moves: c.Peer.Root() && !c.Peer.Scoped && !p.ReadOnly}, time.Now()
	// No server is sent a fragment, so no proxy logs it and no preview uses it up.
	return c.Reply(api.WebLink{URL: status.URL + "#login=" + s.links.add(who, all.Session, now),
		Expires: now.Add(linkTime), ReadOnly: !who.Moves})
}

func (s *Service) logout(ctx context.Context, _ struct{}) (struct{}, error) {
	_, err := s.changeSecrets(ctx, func(all *secrets) { all.Session = rand.Text() })
	return struct{}{}, err
}

func (s *Service) token(ctx context.Context, p api.WebTokenParams) (api.WebToken, error) {
	var change func(*secrets)
	if p.New {
		change = func(all *secrets) { all.Metrics = rand.Text() }
	}
	all, err := s.changeSecrets(ctx, change)
	return api.WebToken{Token: all.Metrics}, err
}
