package shared

import (
	"encoding/json"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/keeper"
	"ssi/internal/usock"
)

const (
	maxRules = 256
	maxName  = 107 // bytes of sun_path
	// automatic is the rule for the abstract names on which programs of users listen.
	automatic = "@*"
)

// rules are those that root has given, the oldest first. The last one that matches a name counts, and else the
// defaults.
type rules []api.SocketRule

func defaults() (rs rules) {
	for _, name := range []string{automatic, "/run/docker.sock", "/run/mysqld/mysqld.sock",
		"/run/postgresql/.s.PGSQL.*", "/run/redis/*.sock", "/tmp/.X11-unix/X*", "/tmp/.s.PGSQL.*"} {
		rs = append(rs, api.SocketRule{Name: name, Shared: true, Default: true})
	}
	return rs
}

// decodeRules takes what it does not understand for none.
func decodeRules(value []byte) (rs rules) {
	if json.Unmarshal(value, &rs) != nil {
		return nil
	}
	return rs
}

func (rs rules) all() rules { return append(defaults(), rs...) }

// isPath and isPort tell the kinds of names apart, with usock.Abstract.
func isPath(name string) bool { return strings.HasPrefix(name, "/") }
func isPort(name string) bool { return !isPath(name) && !usock.Abstract(name) }

// subject is what rules call a name: of an address only the port.
func subject(name string) string {
	if a, err := netip.ParseAddrPort(name); err == nil {
		return strconv.Itoa(int(a.Port()))
	}
	return name
}

// matches is path.Match, but in an abstract name a slash is a byte like any other.
func matches(pattern, name string) bool {
	if usock.Abstract(name) != usock.Abstract(pattern) {
		return false
	} else if usock.Abstract(name) {
		pattern, name = strings.ReplaceAll(pattern, "/", "\x01"), strings.ReplaceAll(name, "/", "\x01")
	}
	ok, _ := path.Match(pattern, name) // checked by canonical
	return ok || pattern == name
}

// shares reports whether a name is to be shared. The rule automatic shares announced ones only.
func (rs rules) shares(name string, announced bool) bool {
	if name = subject(name); reserved(name) {
		return false
	}
	for _, r := range slices.Backward(rs.all()) {
		if matches(r.Name, name) && (announced && !isBusClient(name) || r.Name != automatic || !r.Shared) {
			return r.Shared
		}
	}
	return false
}

// isBusClient reports whether a name has the form @HEX/bus/…, to which sd-bus(3) binds each client socket. Such
// clients, systemctl among them, must not wait for other nodes.
func isBusClient(name string) bool {
	number, _, found := strings.Cut(strings.TrimPrefix(name, "@"), "/bus/")
	_, err := strconv.ParseUint(number, 16, 64)
	return found && err == nil
}

// reserved reports whether a name is one of ssi's, or one that the kernel makes up ("Autobind feature" in unix(7)).
func reserved(name string) bool {
	return strings.HasPrefix(name, keeper.RunDir+"/") || strings.HasPrefix(name, "@ssi/") ||
		len(name) == 6 && usock.Abstract(name) && strings.Trim(name[1:], "0123456789abcdef") == ""
}

// asked reports whether root has asked for names of a kind.
func (rs rules) asked(kind func(string) bool) bool {
	return slices.ContainsFunc(rs, func(r api.SocketRule) bool { return r.Shared && kind(r.Name) })
}

// withoutVar is a path without the link that /var/run is.
func withoutVar(name string) string {
	if rest, ok := strings.CutPrefix(name, "/var/run/"); ok {
		return "/run/" + rest
	}
	return name
}

// canonical is a name or pattern as the rules have it.
func canonical(name string) (string, error) {
	bad := func(why string) (string, error) { return "", errno.New(errno.Invalid, "", 0, "%.60q %s", name, why) }
	if isPort(name) {
		port, err := strconv.ParseUint(strings.TrimSuffix(name, "/tcp"), 10, 16)
		if strings.HasSuffix(name, "/udp") {
			return bad("cannot be shared: only TCP ports can; use `ssi port` to serve UDP on the cluster's address")
		} else if err != nil || port == 0 {
			return bad("is not a socket name: use an absolute path, @NAME, or a port from 1 to 65535")
		}
		return strconv.FormatUint(port, 10), nil
	}
	clean := name
	if isPath(name) {
		clean = withoutVar(path.Clean(name))
	}
	switch _, err := path.Match(clean, ""); {
	case len(clean) > maxName:
		return bad("is too long: a socket name has at most 107 bytes")
	case err != nil || clean == "@" || strings.ContainsRune(clean, 0):
		return bad("is not a valid pattern: use *, ? and [a-z] as in the shell")
	case isPath(clean) && !strings.HasPrefix(clean, "/run/") && !strings.HasPrefix(clean, "/tmp/"):
		return bad("is neither in /run nor in /tmp: a socket on the cluster file system needs no rule")
	case reserved(clean):
		return bad("cannot be shared: the name belongs to ssi or the kernel")
	}
	return clean, nil
}

// change is the rules after root has asked to share a name, or not to.
func (rs rules) change(want api.SocketRule) (rules, error) {
	name, err := canonical(want.Name)
	if err != nil {
		return nil, err
	}
	next := slices.DeleteFunc(slices.Clone(rs), func(r api.SocketRule) bool { return r.Name == name })
	covers := func(r api.SocketRule) bool { return r.Shared && (matches(r.Name, name) || matches(name, r.Name)) }
	switch {
	case want.Shared || slices.ContainsFunc(next.all(), covers):
		next = append(next, api.SocketRule{Name: name, Shared: want.Shared})
	case len(next) == len(rs):
		return nil, errno.New(errno.NotFound, "", 0, "%s is not shared; see `ssi socket ls`", name)
	}
	if len(next) > maxRules {
		return nil, errno.New(errno.Full, "", 0, "there are %d rules already; write patterns instead", maxRules)
	}
	return next, nil
}
