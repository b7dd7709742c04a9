package node

import (
	"context"
	"net/url"
	"sync/atomic"
	"time"

	"ssi/cluster"
	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/errno"
	"ssi/internal/retry"
	"ssi/monitor/support"
	"ssi/node/host"
	"ssi/upgrade"
)

// reloader checks and applies ssi.toml. See docs/decisions/0072-reload.md.
type reloader struct {
	*assembly
	agent  *upgrade.Agent
	webURL func() string

	marked  atomic.Bool                  // the settings are recorded as working
	problem atomic.Pointer[api.PartInfo] // never nil
}

// addReload adds the part that serves `ssi config check` and `ssi reload`.
func (a *assembly) addReload(local *api.Server, agent *upgrade.Agent, webURL func() string) {
	r := &reloader{assembly: a, agent: agent, webURL: webURL}
	r.setProblem(a.settings.Problem)
	offerConfig(a.cluster.Transport(), local, api.MethodConfigCheck, r.check)
	offerConfig(a.cluster.Transport(), local, api.MethodConfigReload, r.reload)
	a.add(Part{Name: "config", Status: func() api.PartInfo { return *r.problem.Load() },
		Run: func(ctx context.Context) error {
			r.watch(ctx)
			return nil
		}})
}

// offerConfig has a method of the local socket served by the node that it names.
func offerConfig[R any](t *ics.Transport, local *api.Server, method string,
	f func(context.Context, api.ConfigParams) (R, error)) {
	t.Handle(method, ics.JSON(f))
	local.Handle(method, api.Limited(true, api.Answers(func(ctx context.Context, p api.ConfigParams) (R, error) {
		return ics.CallJSON[R](ctx, t, p.Node, method, p)
	})))
}

func (r *reloader) setProblem(err error) {
	var info api.PartInfo
	if err != nil {
		info.Wrong = "using the last working configuration: " + err.Error()
		info.Todo = "correct the file and run `ssi reload`"
	}
	r.problem.Store(&info)
}

// watch records the settings once the node serves, and follows a bad file until it is corrected.
func (r *reloader) watch(ctx context.Context) {
	if _, err := r.cluster.Serving().Wait(ctx, func(s cluster.Serving) bool { return s.OK }); err != nil {
		return
	}
	if err := r.settings.MarkServing(); err != nil {
		r.log.Warn("cannot save a copy of the working configuration", "op", "config", "err", err)
	}
	r.marked.Store(true)
	for r.problem.Load().Wrong != "" && retry.Pause(ctx, time.Second) == nil {
		if s, err := host.LoadSettings(); err == nil {
			r.setProblem(s.Problem)
		}
	}
}

func (r *reloader) check(context.Context, api.ConfigParams) (status api.ConfigStatus, _ error) {
	status.Busy, status.Failure = upgrade.Progress()
	status.Busy = status.Busy || !r.marked.Load()
	if status.Failure == "" {
		status.Failure = r.problem.Load().Wrong
	}
	webPort := ""
	if u, err := url.Parse(r.webURL()); err == nil {
		webPort = u.Port()
	}
	s, err := host.ReadSettings()
	if err == nil {
		err = s.Verify(r.settings.Config, webPort)
	}
	if err == nil {
		status.SHA256, status.Changes = s.Sum(), configChanges(r.settings.Config, s.File)
	} else {
		status.Error = err.Error()
	}
	return status, nil
}

func configChanges(running, file config.Config) (all []api.ConfigChange) {
	add := func(from, to config.Config, needs string) {
		for _, c := range config.Changes(from, to) {
			change := api.ConfigChange{Key: c.Key, Old: support.Redact(c.Old), New: support.Redact(c.New),
				Needs: needs}
			switch c.Key {
			case "profile":
				change.Needs = api.NeedsNewCluster
			case "local_files":
				change.Needs = api.NeedsBoth
			}
			all = append(all, change)
		}
	}
	next := running.Reloaded(file)
	add(running, next, api.NeedsReload)
	add(next, file, api.NeedsReboot)
	return all
}

func (r *reloader) reload(_ context.Context, p api.ConfigParams) (none struct{}, _ error) {
	if s, err := host.ReadSettings(); err != nil || s.Sum() != p.SHA256 {
		return none, errno.New(errno.Stale, "", 0, "%s has changed since it was checked", config.Path)
	}
	if err := r.settings.PrepareReload(); err != nil {
		return none, err
	}
	r.log.Info("reloading the configuration", "op", "config")
	return none, r.agent.Restart()
}
