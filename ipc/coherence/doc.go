// Package coherence decides which node may read or write a page of a shared object: one writer or many readers, by a
// directory at the object's home (Li and Hudak, "Memory coherence in shared virtual memory systems", 1989).
//
// Home is the directory, and a Member is each other node that takes part. They exchange Messages, which must arrive
// once and in order between two nodes; members never talk to each other. All data passes the home, which keeps a copy
// of each page that nobody else may write. So a member can forget what it only reads at any time, and its death loses
// only the pages that it could write. Those are refused from then on, until the object is cut before them. So is
// one that its writer cannot read, or the home cannot store. One that the home cannot hand out is refused to who asks.
//
// A page that only the home has, as all have at first, has no state: the size of an object costs nothing. The requests
// for a page are served in the order of their arrival, and a node may put off giving it up (Memory.Stop) until its
// program has used it. So none starves.
//
// The package is pure: it has no clock, goroutine or lock, and acts only through a Memory. A Memory must not call
// back, but for Access.
//
// It must never grant a page before all who must give it up have said so, or are dead.
package coherence
