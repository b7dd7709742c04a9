// Package human formats values for people, so that commands and the web view use the same words.
//
// It has no state, locks, goroutines or limits. It must never do I/O or read a clock, because the health model, which
// is a pure function, depends on it.
package human

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

// Age formats a duration with at most two units, as 2h05m.
func Age(d time.Duration) string {
	d = max(d, 0).Truncate(time.Second)
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%ds", d/time.Second)
	case d < time.Hour:
		return fmt.Sprintf("%dm%02ds", d/time.Minute, d%time.Minute/time.Second)
	case d < 24*time.Hour:
		return fmt.Sprintf("%dh%02dm", d/time.Hour, d%time.Hour/time.Minute)
	}
	return fmt.Sprintf("%dd%02dh", d/(24*time.Hour), d%(24*time.Hour)/time.Hour)
}

// Bytes formats a size in powers of 1024, as 1.5G.
func Bytes(bytes uint64) string {
	if bytes < 1024 {
		return strconv.FormatUint(bytes, 10)
	}
	n, units := float64(bytes)/1024, "KMGTPE"
	for ; n >= 1024; n /= 1024 {
		units = units[1:]
	}
	return fmt.Sprintf("%.1f%c", n, units[0])
}

// Link describes the purpose of a link and any fault.
func Link(l api.LinkInfo, now time.Time) string {
	var parts []string
	if l.Interconnect {
		parts = append(parts, "interconnect")
	}
	switch {
	case l.Mode != "" && l.Active != "":
		parts = append(parts, l.Mode+" over "+l.Active)
	case l.Mode != "":
		parts = append(parts, l.Mode)
	case l.Master != "":
		parts = append(parts, "member of "+l.Master)
	case l.Kind == "vlan":
		parts = append(parts, "VLAN")
	}
	if l.Dropped > 0 {
		parts = append(parts, fmt.Sprintf("%d dropped", l.Dropped))
	}
	text := strings.Join(parts, ", ")
	if l.Why == "" {
		return text
	}
	if text != "" {
		text += ": "
	}
	text += l.Why
	if !l.Since.IsZero() {
		text += fmt.Sprintf(" (for %s)", Age(now.Sub(l.Since)))
	}
	return text
}

// FreeMemory formats the available memory of a node and its share of the total.
func FreeMemory(l api.Load) string {
	if l.MemTotal == 0 {
		return "-"
	}
	return fmt.Sprintf("%.1f GiB (%d%%)", float64(l.MemAvailable)/(1<<30), 100*l.MemAvailable/l.MemTotal)
}

// Nodes formats ascending node numbers as 1-3,7.
func Nodes(nodes []id.Node) (text string) {
	for i, n := range nodes {
		switch {
		case i == 0 || nodes[i-1] != n-1:
			text += "," + n.String()
		case i == len(nodes)-1 || nodes[i+1] != n+1:
			text += "-" + n.String()
		}
	}
	return strings.TrimPrefix(text, ",")
}

// Prefixed returns prefix+text, or "" if text is empty.
func Prefixed(prefix, text string) string {
	if text == "" {
		return ""
	}
	return prefix + text
}
