package api

import "ssi/internal/id"

// Methods of load levelling.
const (
	LevelSwitch  = "ssi.level.Switch"  // SwitchLevelling → nothing; root
	LevelExplain = "ssi.level.Explain" // ExplainLevelling → Decisions
)

// SwitchLevelling turns load levelling on or off, until it is switched again.
type SwitchLevelling struct {
	Node id.Node `json:"node,omitempty"` // 0 is all, also those that join later
	On   bool    `json:"on"`
}

// ExplainLevelling asks what nodes would move now.
type ExplainLevelling struct {
	Node id.Node `json:"node,omitempty"` // 0 is every node that is UP
}

// Decisions is those of all nodes that were asked, in the order of their numbers.
type Decisions struct {
	Decisions []Decision `json:"decisions"`
	Errors    []string   `json:"errors,omitempty"` // a line for each node that did not answer
}

// Decision is what a node would do with a process, or without a PID a remark of that node.
type Decision struct {
	Node id.Node `json:"node"`
	PID  id.PID  `json:"pid,omitempty"`
	Name string  `json:"name,omitempty"`
	To   id.Node `json:"to,omitempty"` // 0: it stays
	Why  string  `json:"why"`
}
