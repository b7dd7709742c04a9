package node

import (
	"context"

	"ssi/internal/api"
	"ssi/monitor"
	"ssi/monitor/support"
	"ssi/node/host"
	"ssi/service"
	"ssi/web"
)

// addWeb adds the parts that show the cluster. c has what other parts know.
func (a *assembly) addWeb(c monitor.Config, self *host.Self, local *api.Server) *web.Service {
	var view *web.Service
	c.Cluster, c.Version, c.Rack, c.StateDir, c.CFS = a.cluster, a.version, a.cfg.Rack, a.cfg.StateDir, a.files.Status
	c.Services, c.Round = service.Statuses, rollingReboot{a}.progress
	c.Machine = func() []byte { return self.Encoded(a.status()) }
	c.Support = func(ctx context.Context) map[string]string { return support.Collect(ctx, host.LoadConfig) }
	c.Certificates = func() []api.Certificate {
		return append(view.Certificates(), api.Certificate{Use: api.CertificateNode, Ends: a.cluster.CertificateEnd()})
	}
	c.Served = func() map[string]string {
		dirs := map[string]string{}
		for _, m := range a.files.Plan().Mounts {
			dirs[m.Disk] = m.Dir
		}
		return dirs
	}
	source := monitor.New(c, local)
	view = web.New(web.Config{Cluster: a.cluster, Source: source, Settings: a.cfg.Web, Name: self.Name,
		Addr: self.Addrs[0], Log: a.log}, local)
	a.add(Part{Name: "monitor", Run: source.Run})
	a.add(Part{Name: "web", Run: view.Run, Status: view.Status, Close: view.Close})
	return view
}
