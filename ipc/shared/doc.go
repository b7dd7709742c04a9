// Package shared makes sockets reachable from all nodes whose names are each node's own: abstract names of unix(7),
// paths in /run and /tmp, and ports of TCP on the loopback addresses.
//
// Each node looks which of its sockets the rules want shared, and tells the others of these offers. A node that has no
// socket of a name that another one offers binds a proxy to it, whose connections package relay carries. A name that
// several nodes serve is each node's own, and has no proxy.
//
//	rules.go     what is to be shared; control.go: the node daemon keeps that in the registry
//	scan.go      the sockets of this kernel; offers.go: those to offer, and connections to them
//	peers.go     the exchange of offers
//	proxies.go   which proxies there are; proxy.go: one at work; files.go: those that have a path
//	calls.go     bind(2), to which a proxy gives way, and listen(2), which makes an offer
//
// # Goroutines and locks
//
// One makes the rounds (look, offer, place proxies), one follows the rules, one the members; there is one for each
// other node, each proxy and each connection until that is relayed. Run waits for them. Sockets.placing comes before
// Sockets.mu, which is a leaf.
//
// # Limits
//
// maxRules rules; maxOffers offers of a node, of which a user other than root has maxUserOffers; maxDialing
// connections of a proxy that wait for the other node. listen(2) fails if a node does not answer in publishTime.
//
// It must never offer a proxy, follow a symbolic link, remove a socket that is in use, or connect as anybody but the
// client.
package shared
