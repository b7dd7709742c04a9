package monitor

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

const (
	// MaxProcesses is how many a card may have.
	MaxProcesses = 200
	maxCommand   = 120
	// minSpan and maxSpan bound the time over which the use of the processor is averaged.
	minSpan, maxSpan = time.Second, 30 * time.Second
)

// CardParams chooses the processes of a Card: the busiest of those whose PID or command line has Search.
type CardParams struct {
	Limit  int    `json:"limit"`
	Search string `json:"search,omitempty"`
}

// Card is one node now.
type Card struct {
	Version      string         `json:"version"`
	Load         int            `json:"load"` // api.Load.Value
	CPUs         int            `json:"cpus"`
	MemTotal     uint64         `json:"mem_total"`
	MemAvailable uint64         `json:"mem_available"`
	Links        []api.LinkInfo `json:"links,omitempty"`
	Problems     []api.PartInfo `json:"problems,omitempty"`
	Processes    []Process      `json:"processes,omitempty"`
	Omitted      int            `json:"omitted,omitempty"` // processes beyond the limit
}

// Process is one of the process space.
type Process struct {
	PID     id.PID `json:"pid"`
	UID     uint32 `json:"uid"`
	State   string `json:"state"`
	CPU     int    `json:"cpu"` // percent of one
	RSS     uint64 `json:"rss"`
	Command string `json:"command"`
}

func (m *Monitor) card(ctx context.Context, p CardParams) (Card, error) {
	list, load, err := listProcesses(ctx)
	if err != nil {
		return Card{}, err
	}
	machine, err := api.ParseMachineReport(m.c.Machine())
	c := Card{Version: m.c.Version, Load: load.Value, CPUs: load.CPUs, MemTotal: load.MemTotal,
		MemAvailable: load.MemAvailable, Links: machine.Links,
		Problems: slices.DeleteFunc(machine.Parts, func(p api.PartInfo) bool { return p.Wrong == "" })}
	c.Processes, c.Omitted = choose(m.census.take(list, time.Now()), p)
	return c, err
}

func listProcesses(ctx context.Context) (all []api.Process, load api.Load, err error) {
	c, err := api.Dial(ctx)
	if err != nil {
		return nil, load, err
	}
	defer func() { _ = c.Close() }()
	err = c.Stream(ctx, api.ProcessList, api.ListProcesses{Local: true}, func(text json.RawMessage) error {
		b := api.ProcessBatch{Load: &load}
		err := json.Unmarshal(text, &b)
		if all = append(all, b.Processes...); b.Error != "" {
			return errors.New(b.Error)
		}
		return err
	})
	return all, load, err
}

func choose(all []Process, p CardParams) (some []Process, omitted int) {
	if search := strings.ToLower(p.Search); search != "" {
		all = slices.DeleteFunc(all, func(p Process) bool {
			return !strings.Contains(strings.ToLower(fmt.Sprint(p.PID, " ", p.Command)), search)
		})
	}
	slices.SortFunc(all, func(a, b Process) int {
		return cmp.Or(b.CPU-a.CPU, cmp.Compare(b.RSS, a.RSS), cmp.Compare(a.PID, b.PID))
	})
	some = all[:max(min(len(all), p.Limit, MaxProcesses), 0)]
	for i, p := range some {
		if len(p.Command) > maxCommand {
			some[i].Command = strings.ToValidUTF8(p.Command[:maxCommand], "") + "…"
		}
	}
	return some, len(all) - len(some)
}

// census remembers what processes had used at two times that are at least minSpan apart.
type census struct {
	mu           sync.Mutex
	at           time.Time // of newer
	older, newer map[life]used
}

type life struct {
	pid   id.PID
	start uint64
}

type used struct{ cpu, age int64 } // milliseconds

// take is the processes of users, with what they have used lately; or in their lives, if that is not known.
func (c *census) take(list []api.Process, now time.Time) (all []Process) {
	c.mu.Lock()
	defer c.mu.Unlock()
	sample := make(map[life]used, len(list))
	if since := now.Sub(c.at); since > maxSpan {
		c.at, c.older, c.newer = now, nil, sample
	} else if since >= minSpan {
		c.at, c.older, c.newer = now, c.newer, sample
	}
	for _, p := range list {
		if p.Kernel || p.PID.Home() == 0 {
			continue
		}
		who, is := life{p.PID, p.StartTicks}, used{p.UserTime + p.SystemTime, p.Age}
		was := c.older[who]
		sample[who] = is
		share := 100 * (is.cpu - was.cpu) / max(is.age-was.age, 1)
		all = append(all, Process{PID: p.PID, UID: p.EUID, State: p.State, RSS: p.RSS,
			CPU:     int(max(min(share, 100*int64(p.Threads)), 0)), // one that has moved has brought its times
			Command: cmp.Or(strings.Join(p.Args, " "), p.Comm)})
	}
	return all
}
