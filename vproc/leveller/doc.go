// Package leveller moves running processes to where there is room. Package balance decides; this one looks at the
// node, asks the others for their loads, makes the moves, and serves loadlevel and `ssi balance`.
//
// Nothing is sent while nobody needs it. A node looks at its run queue every tick. Only if that is longer than it has
// CPUs does it look at its processes, and only if a registered one is ready to move does it ask for the table. While
// nothing moves and the load does not rise, these rounds become rarer.
//
// The switches are keys of the registry: one for all nodes and one for each. The one that was written last counts.
//
// Goroutines: Run, and one for each move of a round, which waits for them; one for each question to a node, for
// which Close waits. Lock order: Leveller.explaining, Leveller.mu; table.mu is a leaf.
//
// Limits: those of package balance; one question to each node at a time; one explanation at a time, of maxLines.
//
// It must never move a process that is not registered, nor one from or to a node where levelling is off.
package leveller
