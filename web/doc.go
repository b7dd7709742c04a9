// Package web serves the web view and /metrics over HTTPS from the node daemon. The data comes from package monitor.
//
//	service.go     when and where this node listens
//	methods.go     the methods on the local socket
//	secrets.go     secrets shared through the registry: the certificate authority, session key and /metrics token
//	login.go       login links and sessions
//	handler.go     URL paths and access control
//	feed.go        one cluster snapshot for all viewers, which receive incremental updates
//	health.go      one health report for all viewers
//	commands.go    service actions, logs and user names
//	page/          the static page files
//
// A session uses a bearer token rather than a cookie, because browsers send cookies to every port of a host, and any
// user may listen on one. This also prevents cross-site request forgery. Viewing and logging in need no quorum.
//
// Goroutines: Run starts the server's goroutine, which starts one per connection, and waits up to closeTime for
// them. Service.mu, links.mu and feed.mu are leaf locks. queue.mu is taken before feed.mu, and both are held while
// nodes are queried, as is the leaf lock healthCache.mu.
//
// Limits: maxConns connections, maxConnsEach per address, maxRequest bytes per request, and maxLinks login links per
// user. Regardless of the number of viewers, each period polls perRound nodes, plus any whose data is older than
// maxAge. At most maxCommands actions and one user lookup run at a time.
//
// The package must never reveal cluster data without a token, log a token, or let the page interpret text as markup.
package web
