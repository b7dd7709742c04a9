package devfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/devfs/class"
	"ssi/devfs/remote"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

const (
	// listTime is how long what a node has said of a directory is believed.
	listTime    = 250 * time.Millisecond
	maxListings = 256
	// inventoryTime is how long `ssi dev` waits for a node.
	inventoryTime = 10 * time.Second
)

// listings is what other nodes have lately said of their directories.
type listings struct {
	mu  sync.Mutex
	all map[name]listing
}

type listing struct {
	told    time.Time
	entries []*remote.Entry // in the order of their names
}

func byName(a, b *remote.Entry) int { return cmp.Compare(a.Name, b.Name) }

// get is what is still believed of a directory, or nil.
func (l *listings) get(n id.Node, dir string) []*remote.Entry {
	l.mu.Lock()
	defer l.mu.Unlock()
	if have := l.all[name{Node: n, Path: dir}]; time.Since(have.told) < listTime {
		return have.entries
	}
	return nil
}

func (l *listings) put(n id.Node, dir string, entries []*remote.Entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.all == nil || len(l.all) >= maxListings {
		l.all = map[name]listing{}
	}
	l.all[name{Node: n, Path: dir}] = listing{time.Now(), entries}
}

// ask is remote.List with an error for the kernel.
func (d *Devices) ask(ctx context.Context, n id.Node, r *remote.ListRequest) ([]*remote.Entry, error) {
	entries, err := remote.List(ctx, d.Host, n, r)
	if e, told := err.(unix.Errno); told { //nolint:errorlint // one that is wrapped is that of a socket
		return nil, e
	} else if errors.Is(err, iod.ErrGone) || errors.Is(err, iod.ErrAbsent) {
		return nil, unix.ENOENT
	} else if err != nil {
		return nil, interruptedOr(ctx, unix.EIO)
	}
	slices.SortFunc(entries, byName)
	return entries, nil
}

// list is what is in a directory of a node. The lookups of `ls -l` that follow go by it.
func (d *Devices) list(ctx context.Context, n id.Node, dir string) (entries []*remote.Entry, err error) {
	if entries = d.listings.get(n, dir); entries == nil {
		if entries, err = d.ask(ctx, n, &remote.ListRequest{Dir: dir}); err == nil {
			d.listings.put(n, dir, entries)
		}
	}
	return entries, err
}

// entry is what a node says of a path.
func (d *Devices) entry(ctx context.Context, n id.Node, name string) (*remote.Entry, error) {
	dir, base := path.Dir(name), path.Base(name)
	entries := d.listings.get(n, dir)
	if at, found := slices.BinarySearchFunc(entries, &remote.Entry{Name: base}, byName); found {
		return entries[at], nil
	} else if !utf8.ValidString(base) {
		return nil, unix.ENOENT
	}
	entries, err := d.ask(ctx, n, &remote.ListRequest{Dir: dir, Only: base})
	if len(entries) == 0 {
		return nil, cmp.Or(err, error(unix.ENOENT))
	}
	return entries[0], nil
}

// inventory is api.MethodDevices.
func (d *Devices) inventory(ctx context.Context, p api.DevicesParams) (api.DeviceList, error) {
	nodes, _ := d.Host.Members()
	if p.Node != 0 && !slices.Contains(nodes, p.Node) {
		return api.DeviceList{}, errno.New(errno.NotFound, "", 0, "node %d is not up: `cluster` lists the nodes",
			p.Node)
	} else if p.Node != 0 {
		nodes = []id.Node{p.Node}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, inventoryTime, fmt.Errorf("no answer within %v", inventoryTime))
	defer cancel()
	entries, errs := make([][]*remote.Entry, len(nodes)), make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() { entries[i], errs[i] = remote.List(ctx, d.Host, n, &remote.ListRequest{Dir: ".", Deep: true}) })
	}
	wg.Wait()
	list := api.DeviceList{Devices: []api.Device{}}
	for i, n := range nodes {
		if list.Devices = append(list.Devices, devicesIn(n, entries[i])...); errs[i] != nil {
			list.Errors = append(list.Errors, fmt.Sprintf("the devices of node %d: %v", n, errs[i]))
		}
	}
	return list, nil
}

// devicesIn is those in a deep listing, with the links that lead to them.
func devicesIn(n id.Node, entries []*remote.Entry) (devices []api.Device) {
	slices.SortFunc(entries, byName)
	links := map[string][]string{}
	for _, e := range entries {
		to, absolute := strings.CutPrefix(e.Target, "/dev/")
		if !absolute {
			to = path.Join(path.Dir(e.Name), to)
		}
		if dir := path.Dir(e.Name); e.Target != "" && dir != "char" && dir != "block" { // udev's, by numbers
			links[to] = append(links[to], e.Name)
		}
	}
	for _, e := range entries {
		if e.Class == "" {
			continue
		}
		device := api.Device{Node: n, Name: e.Name, Path: name{Node: n, Path: e.Name}.public(), Class: e.Class,
			Major: unix.Major(e.Number), Minor: unix.Minor(e.Number), Mode: e.Mode & 0o7777, UID: e.User, GID: e.Group,
			Size: e.Size, Links: links[e.Name], Refused: class.Class(e.Class).Refusal()}
		for _, user := range e.Users {
			device.UsedBy = append(device.UsedBy, id.Node(user))
		}
		devices = append(devices, device)
	}
	return devices
}
