// Package web serves the web view and /metrics by HTTPS, in the node daemon. What they show comes from package
// monitor.
//
//	service.go     when and where this node listens; methods.go has the methods of the local socket
//	secrets.go     what all nodes share by the registry: the authority, the key of sessions, the token of /metrics
//	login.go       links and sessions
//	handler.go     the paths, and who may use them
//	feed.go        one picture of the cluster for all viewers, who get what has changed
//	page/          the page, as it is served
//
// A session is a bearer token and no cookie: browsers give those to every port of a host, where any user may listen.
// So a foreign page cannot act for a viewer, either. Viewing and logging in need no quorum.
//
// Goroutines: Run has that of the server, which has one for each connection; it waits for them up to closeTime. Locks:
// Service.mu, links.mu and feed.mu are leaves. The last one and queue.mu, which comes before it,
// are held while nodes are asked.
//
// Limits: maxConns connections, of which maxConnsEach from one address; maxRequest bytes of a request; maxLinks links
// of a user. However many look, perRound nodes are asked in a period.
//
// It must never tell anything about the cluster without a token, log one, or have the page take text for markup.
package web
