package core

import (
	"strings"

	"ssi/internal/id"
)

// nameFor is the name that node n joins with. The leader chooses it, and not the
// replicated state: nodes of all versions must come to the same one.
func (c *Core) nameFor(n id.Node, want string) string {
	taken := func(name string) bool {
		for other, given := range c.lead.names {
			if other != n && strings.EqualFold(given, name) {
				return true
			}
		}
		if c.cfg.Reserved == nil {
			return false
		}
		other := c.cfg.Reserved(name)
		return other != 0 && other != n
	}
	name := c.View().NameFor(n, want, taken)
	if name != want {
		c.notice("node %d requested the name %q, which is taken or invalid; using %s", n, want, name)
	}
	c.lead.names[n] = name
	return name
}
