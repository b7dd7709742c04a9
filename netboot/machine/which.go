package machine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	neturl "net/url"
	"strings"
	"time"

	"ssi/internal/retry"
	"ssi/internal/sys"
)

// probeTime is how long an interface may take to answer a probe.
const probeTime = 5 * time.Second

// Which finds the interface that this machine booted from, where its boot loader
// cannot tell (a unified kernel image has one command line for all): it asks the
// cluster at url over each interface that has an address in the same network
// whether it booted the machine with this MAC address. It waits for such an
// interface until ctx ends; say gets each new reason, and an old one every half minute.
// A cluster that for Window says that it has booted none of them has forgotten the boot: ErrBootAgain.
func Which(ctx context.Context, url string, say func(text string)) (mac string, err error) {
	return whichWithin(ctx, url, Window, say)
}

// whichWithin is Which with another time for ErrBootAgain.
func whichWithin(ctx context.Context, url string, window time.Duration,
	say func(text string)) (mac string, err error) {
	const sayAgain = 30 * time.Second
	said, at := "", time.Time{}
	var why error
	unlike := time.Now() // of the last answer that was not errNotBooted
	for range retry.Until(ctx, firstPause, lastPause) {
		var mac MAC
		if mac, why = which(ctx, url); why == nil {
			return mac.String(), nil
		}
		if !errors.Is(why, errNotBooted) {
			unlike = time.Now()
		}
		if time.Since(unlike) > window {
			return "", fmt.Errorf("%w: %w", ErrBootAgain, why)
		}
		if text := why.Error(); (text != said || time.Since(at) > sayAgain) && ctx.Err() == nil {
			said, at = text, time.Now()
			say(text)
		}
	}
	return "", fmt.Errorf("cannot find the boot interface: %w; %w", why, context.Cause(ctx))
}

// which asks once over each interface. Its error is errNotBooted if that was the answer for all.
func which(ctx context.Context, url string) (MAC, error) {
	facing, err := Facing(url)
	if err != nil {
		return MAC{}, err
	}
	if len(facing) == 0 {
		return MAC{},
			fmt.Errorf("no interface has an address in the network of %s yet: check the cable", url)
	}
	var whys []string
	kind := errNotBooted
	for _, f := range facing {
		err := f.probe(ctx, url)
		if err != nil && !errors.Is(err, errNotBooted) { // nobody is there: has init moved?
			if now, notFound := find(ctx, f.MAC); notFound == nil && now != url {
				err = f.probe(ctx, now)
			}
		}
		if err == nil {
			return f.MAC, nil
		}
		if !errors.Is(err, errNotBooted) {
			kind = err
		}
		whys = append(whys, fmt.Sprintf("%s (%s): %v", f.Name, f.MAC, err))
	}
	return MAC{}, &whichError{strings.Join(whys, "; "), kind}
}

// errNotBooted is the answer for an interface that was not booted from.
var errNotBooted = errors.New("the cluster has not booted a machine with this address")

// whichError says what became of each interface.
type whichError struct {
	text string
	kind error
}

func (e *whichError) Error() string { return e.text }
func (e *whichError) Unwrap() error { return e.kind }

// Face is an interface in the network of a node.
type Face struct {
	Name string
	MAC  MAC
	Addr netip.Addr
}

// Facing lists the interfaces that have an IPv4 address in the network of the node
// at url (http://HOST:PORT), at most maxFinds.
func Facing(url string) ([]Face, error) {
	u, err := neturl.Parse(url)
	if err != nil {
		return nil, err
	}
	node, err := netip.ParseAddr(u.Hostname())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", url, err)
	}
	return facesOf(func(_ MAC, network netip.Prefix) bool { return network.Contains(node) })
}

// facesOf lists the interfaces with an IPv4 address that matches, and the first such address of each; at most
// maxFinds.
func facesOf(matches func(MAC, netip.Prefix) bool) ([]Face, error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	var list []Face
	for _, l := range links {
		addrs, err := l.Addrs()
		if err != nil || len(l.HardwareAddr) != len(MAC{}) {
			continue
		}
		for _, a := range addrs {
			p, err := netip.ParsePrefix(a.String())
			if err == nil && p.Addr().Is4() && matches(MAC(l.HardwareAddr), p) && len(list) < maxFinds {
				list = append(list, Face{l.Name, MAC(l.HardwareAddr), p.Addr()})
				break
			}
		}
	}
	return list, nil
}

// probe asks the cluster at url over this interface alone, so that it sees the
// address and the MAC address that belong together.
func (f Face) probe(ctx context.Context, url string) error {
	body, err := json.Marshal(progress{f.MAC, "kernel", "looking for the boot interface"})
	if err != nil {
		return err
	}
	u, err := neturl.Parse(url)
	if err != nil {
		return err
	}
	dialer := &net.Dialer{Timeout: dialTime, LocalAddr: &net.TCPAddr{IP: f.Addr.AsSlice()},
		Control: sys.BindTo(f.Name)}
	conn, err := dialer.DialContext(ctx, "tcp4", u.Host)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	client := newClient()
	client.Timeout = probeTime
	dial := func(context.Context, string, string) (net.Conn, error) { return conn, nil }
	client.Transport = &http.Transport{DialContext: dial, DisableKeepAlives: true}
	status, _, err := post(ctx, client, url+PathProgress, body)
	switch {
	case err != nil:
		return err
	case status == http.StatusForbidden:
		return errNotBooted
	case status/100 != 2:
		return fmt.Errorf("HTTP status %d", status)
	}
	return nil
}
