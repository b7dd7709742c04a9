package host

import (
	"context"
	"path/filepath"
	"sync"

	"ssi/cluster"
	"ssi/cluster/links"
	"ssi/internal/keeper"
	"ssi/internal/netconf"
)

// TellLinks tells the other nodes when links of this one go down or come up, until ctx ends.
func (s *Self) TellLinks(ctx context.Context, c *cluster.Cluster) {
	w, err := netconf.NewWatcher(s.wanted, s.log)
	if err != nil {
		s.log.Error("cannot monitor network links", "op", "links", "err", err)
		return
	}
	news := links.NewNews(c.Self(), c.Registry(), s.log, filepath.Join(keeper.RunDir, "links.json"))
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { news.Run(ctx) })
	w.Run(ctx, news.Changed)
}
