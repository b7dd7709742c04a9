package host

import (
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"net/netip"
	"slices"
	"strings"

	"ssi/init/boot"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/keeper"
	"ssi/internal/netconf"
)

// Self is this node with its machine, as others see it.
type Self struct {
	Name  string
	Addrs []string // HOST:PORT of this node, that of the first interconnect first

	cfg     config.Config
	machine *Machine
	log     *slog.Logger
}

// Look finds out who this node is. Others know it at addr, unless it is configured; m may be nil.
func Look(cfg config.Config, addr string, m *Machine, log *slog.Logger) (*Self, error) {
	name, err := NodeName(cfg)
	if err != nil {
		return nil, err
	}
	if cfg.Addr != "" {
		if addr, err = OwnAddr("", cfg); err != nil {
			return nil, err
		}
	}
	return &Self{Name: name, Addrs: append([]string{addr}, otherAddrs(cfg, addr)...), cfg: cfg, machine: m,
		log: log}, nil
}

// wanted is the links to tell of.
func (s *Self) wanted() netconf.Wanted {
	w := netconf.Wanted{Names: slices.Clone(s.cfg.Interconnects())}
	for _, i := range s.cfg.Interfaces {
		if i.Name != "" || i.MAC != "" {
			// one that is found by its driver alone is known by its address, or not at all
			w.Names = append(w.Names, i.Label())
		}
	}
	slices.Sort(w.Names)
	w.Names = slices.Compact(w.Names)
	for _, addr := range s.Addrs {
		if a, ok := hostOf(addr); ok {
			w.Addrs = append(w.Addrs, a)
		}
	}
	return w
}

// report is what this node tells of its machine and its parts. What cannot be found out is left
// out.
func (s *Self) report(parts []api.PartInfo) api.MachineReport {
	r := api.MachineReport{Parts: parts}
	w := s.wanted()
	links, err := netconf.Look(w)
	if err != nil {
		s.log.Warn("the links cannot be read", "op", "report", "err", err)
	}
	why := map[string]netconf.Status{}
	if s.machine != nil {
		for _, s := range s.machine.net.Status() {
			why[s.Name] = s
		}
	}
	interconnects := s.cfg.Interconnects()
	for _, h := range links[:min(len(links), api.MaxLinks)] {
		l := api.LinkInfo{
			Name: h.Name, Kind: h.Kind, MAC: h.MAC, State: h.State,
			Addrs: h.Addrs[:min(len(h.Addrs), api.MaxLinkAddrs)], Speed: h.Speed,
			Errors: h.Errors, Dropped: h.Dropped, Losses: h.Losses, Master: h.Master, Mode: h.Mode, Active: h.Active,
		}
		l.Interconnect = slices.ContainsFunc(interconnects, func(name string) bool {
			return name == h.Name || h.Kind == "" && h.Master == "" && strings.EqualFold(name, h.MAC)
		}) || slices.ContainsFunc(h.Addrs, func(p netip.Prefix) bool { return slices.Contains(w.Addrs, p.Addr()) })
		if s := why[h.Name]; s.Why != "" {
			l.Why, l.Since = s.Why, s.Since
		}
		r.Links = append(r.Links, l)
	}
	if s.machine != nil {
		r.Boot = s.boot()
	}
	return r
}

func (s *Self) boot() *api.BootInfo {
	b, err := boot.ReadReport(keeper.RunDir)
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			s.log.Warn("cannot read the boot report", "op", "report", "err", err)
		}
		return nil
	}
	out := &api.BootInfo{Stage: b.Stage, State: string(b.State), Why: b.Why, Took: b.Took}
	for _, p := range b.Phases[:min(len(b.Phases), api.MaxBootPhases)] {
		out.Phases = append(out.Phases, api.BootPhase{Name: p.Name, State: string(p.State), Start: p.Start,
			Took: p.Took, Why: p.Why})
	}
	return out
}

// Encoded is report for other nodes.
func (s *Self) Encoded(parts []api.PartInfo) []byte {
	b, err := json.Marshal(s.report(parts))
	if err != nil { // plain data
		s.log.Error("cannot report this machine's state", "err", err)
	}
	return b
}
