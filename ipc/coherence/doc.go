// Package coherence decides which nodes may read or write a page of a shared object: one writer or many readers. It
// uses a directory on the object's home node (Li and Hudak, "Memory coherence in shared virtual memory systems",
// 1989).
//
// Home implements the directory, and Member implements every other participating node. They exchange Messages, which
// must be delivered exactly once and in order between each pair of nodes. Members never communicate directly. All data
// passes through the home node, which keeps a copy of every page that no member may write. A member can therefore
// discard read-only pages at any time, and its death loses only its writable pages. Access to a lost page fails until
// the object is truncated below that page. A page is also lost if its writer cannot read it or the home node cannot
// store it. If the home node cannot supply a page, the request for it fails.
//
// A page held only by the home node, as all pages are initially, needs no state, so an object's size has no cost.
// Requests for a page are served in arrival order, and a node may delay releasing a page (Memory.Stop) until its
// program has used it. No node therefore starves.
//
// The package has no clock, goroutine or lock, and acts only through a Memory. A Memory must not call back into the
// package, except for Access.
//
// The package must never grant a page until every conflicting holder has confirmed its release or died.
package coherence
