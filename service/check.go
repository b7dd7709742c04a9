package service

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"

	"ssi/internal/config"
)

const (
	defaultCheckInterval = 10 * time.Second
	// checkAttempts is the number of consecutive failed checks that make one failure of the service.
	checkAttempts = 3
)

// Check is the optional health check of a service. It may contain a password, so it is neither stored in the registry
// nor quoted in messages.
type Check struct {
	Target   string        `json:"target"`             // tcp:PORT, tcp:HOST:PORT, an HTTP URL or a shell command
	Interval time.Duration `json:"interval,omitempty"` // also the timeout; 0 is the default
}

func (c Check) interval() time.Duration { return cmp.Or(c.Interval, defaultCheckInterval) }

func (c Check) isHTTP() bool {
	return strings.HasPrefix(c.Target, "http://") || strings.HasPrefix(c.Target, "https://")
}

func (c Check) isTCP() bool     { return strings.HasPrefix(c.Target, "tcp:") }
func (c Check) isCommand() bool { return c.Target != "" && !c.isTCP() && !c.isHTTP() }

// tcpAddress returns the target of a TCP check as HOST:PORT, or "" if it is invalid.
func (c Check) tcpAddress() string {
	a, err := config.ParseAddress(strings.TrimPrefix(strings.TrimPrefix(c.Target, "tcp:"), "//"))
	if err != nil || a.Port == 0 {
		return ""
	}
	return net.JoinHostPort(cmp.Or(a.Host, "127.0.0.1"), strconv.Itoa(a.Port))
}

// set applies a setting of [X-SSI], and reports whether it belongs to the check.
func (c *Check) set(key, value string) (known bool, _ error) {
	switch key {
	case "Check":
		if !(Check{Target: value}).valid() {
			return true, errors.New("Check=: must be tcp:PORT, tcp:HOST:PORT, an HTTP URL or a command on one line")
		}
		c.Target = value
	case "CheckInterval":
		d, err := time.ParseDuration(value)
		if err != nil || d < monitorInterval {
			return true, fmt.Errorf("CheckInterval=%s: must be a duration of at least 1s, such as 30s or 2m", value)
		}
		c.Interval = d
	default:
		return false, nil
	}
	return true, nil
}

func (c Check) valid() bool {
	switch {
	case strings.ContainsAny(c.Target, "\r\n") || strings.HasSuffix(c.Target, `\`):
		return false
	case c.isTCP():
		return c.tcpAddress() != ""
	case c.isHTTP():
		u, err := url.Parse(c.Target)
		return err == nil && u.Host != ""
	}
	return true
}

// run performs the check of the named service once.
func (c Check) run(ctx context.Context, systemd *dbus.Conn, name string) error {
	ctx, cancel := context.WithTimeout(ctx, c.interval())
	defer cancel()
	switch {
	case c.isTCP():
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", c.tcpAddress())
		if err != nil {
			return err
		}
		return conn.Close()
	case c.isHTTP():
		return c.get(ctx)
	}
	return each(ctx, []string{checkUnit(name)}, func(unit string, done chan<- string) error {
		_, err := systemd.StartUnitContext(ctx, unit, "fail", done)
		return err
	})
}

// get succeeds for a status below 400. It uses no proxy and follows no redirect.
func (c Check) get(ctx context.Context) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, c.Target, nil)
	if err != nil {
		return errors.New("invalid URL")
	}
	if user := request.URL.User; user != nil {
		password, _ := user.Password()
		request.SetBasicAuth(user.Username(), password)
	}
	transport := &http.Transport{DisableKeepAlives: true, TLSHandshakeTimeout: c.interval(),
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, //nolint:gosec // a certificate rarely names localhost
		DialContext:     (&net.Dialer{Timeout: c.interval()}).DialContext}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	if _ = response.Body.Close(); response.StatusCode >= http.StatusBadRequest {
		return fmt.Errorf("HTTP status %d", response.StatusCode)
	}
	return nil
}
