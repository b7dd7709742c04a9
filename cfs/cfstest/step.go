package cfstest

import (
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// Step is something that happens to a cluster; the functions of this type make one.
type Step struct {
	Act  string
	Node int
	Time time.Duration
}

const format = "format" // the first step of each cluster

func (s Step) String() string {
	if s.Time != 0 {
		return fmt.Sprint(s.Act, " ", s.Time)
	}
	return s.Act + " " + name(s.Node)
}

// Run starts a daemon and waits until it serves. A client adopts the mount of the last one, if that is kept.
func Run(node int) Step { return Step{Act: "run", Node: node} }

// Kill is kill -9 of a daemon. The mount of a client waits for the next one.
func Kill(node int) Step { return Step{Act: "kill", Node: node} }

// End ends the context of a daemon's Run, which must return no error.
func End(node int) Step { return Step{Act: "end", Node: node} }

// Leave has a client leave and end, and unmounts it.
func Leave(node int) Step { return Step{Act: "leave", Node: node} }

// PowerCut kills a daemon with all that its machine has in memory. The export, on ext4 or xfs, loses what is not on
// its disk, and the next server has another boot. A client loses its kept files and its mount.
func PowerCut(node int) Step { return Step{Act: "power cut", Node: node} }

// Pause stops a daemon by SIGSTOP.
func Pause(node int) Step { return Step{Act: "pause", Node: node} }

// Resume lets it go on.
func Resume(node int) Step { return Step{Act: "resume", Node: node} }

// Cut resets the connections of a client; what is on its way is lost.
func Cut(node int) Step { return Step{Act: "cut", Node: node} }

// Silence lets nothing pass between a client and the server, on new connections either, not even their end.
func Silence(node int) Step { return Step{Act: "silence", Node: node} }

// Mend ends a Silence: what was held back arrives, unless it was Cut.
func Mend(node int) Step { return Step{Act: "mend", Node: node} }

// Evict tells the server that a node is dead.
func Evict(node int) Step { return Step{Act: "evict", Node: node} }

// Fence tells a client that it may be taken for dead.
func Fence(node int) Step { return Step{Act: "fence", Node: node} }

// Sync waits until all changes of a client are on the server's disk.
func Sync(node int) Step { return Step{Act: "sync", Node: node} }

// Last lets a fault last for a time.
func Last(d time.Duration) Step { return Step{Act: "last", Time: d} }

// Do carries out steps.
func (p *parent) Do(steps []Step, _ *none) error {
	for _, s := range steps {
		if err := p.step(s); err != nil {
			return fmt.Errorf("%v: %w", s, err)
		}
	}
	return nil
}

func (p *parent) step(s Step) error {
	switch s.Act {
	case format:
		return p.format()
	case "last":
		time.Sleep(s.Time)
		return nil
	case "evict":
		return p.ask(Server, "Evict", s.Node, &none{})
	}
	if s.Node < Server || s.Node > p.Nodes {
		return errors.New("no such node")
	}
	switch s.Act {
	case "run":
		return p.run(s.Node)
	case "kill":
		return p.end(s.Node, unix.SIGKILL)
	case "end":
		return p.end(s.Node, unix.SIGTERM)
	case "leave":
		return p.leave(s.Node)
	case "power cut":
		return p.powerCut(s.Node)
	case "pause":
		return p.pause(s.Node)
	case "resume":
		d, err := p.daemon(s.Node)
		if err != nil {
			return err
		}
		return d.Signal(unix.SIGCONT)
	case "cut":
		p.relays[s.Node].cut()
	case "silence", "mend":
		p.relays[s.Node].silence(s.Act == "silence")
	case "fence":
		return p.ask(s.Node, "Fence", none{}, &none{})
	case "sync":
		if !p.Local {
			return p.ask(s.Node, "Sync", none{}, &none{})
		}
	default:
		return errors.New("no such step")
	}
	return nil
}

func (p *parent) leave(node int) error {
	if err := p.ask(node, "Leave", none{}, &none{}); err != nil {
		return err
	}
	return errors.Join(p.end(node, unix.SIGTERM), abort(p.dir(node)))
}

func (p *parent) powerCut(node int) error {
	if node != Server {
		err := errors.Join(p.end(node, unix.SIGKILL), abort(p.dir(node)))
		p.dropAll(node)
		return err
	}
	// A server without power tells nobody of the errors of its disk.
	if err := p.pause(Server); err != nil {
		return err
	}
	if err := p.disk.shutDown(); err != nil {
		return err
	}
	if err := p.end(Server, unix.SIGKILL); err != nil {
		return err
	}
	p.mu.Lock()
	p.boot++
	p.mu.Unlock()
	return p.disk.mountAgain()
}
