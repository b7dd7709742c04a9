package spawn

import (
	"context"

	"ssi/internal/sys"
)

// lockSuffix turns the path of the daemon's socket into that of a file which clients lock during each request.
const lockSuffix = ".lock"

// BetweenRequests calls restart while no client waits for the daemon with the socket at path. A client cannot repeat
// an interrupted request, because its process may exist. If a request hangs, restart is called anyway, and that
// request fails.
func BetweenRequests(path string, restart func() error) error {
	ctx, cancel := context.WithTimeout(context.Background(), maxWait)
	defer cancel()
	if unlock, err := lockRequests(ctx, path); err == nil {
		defer unlock()
	}
	return restart()
}

// lockRequests excludes other requests and planned restarts until unlock is called.
func lockRequests(ctx context.Context, path string) (unlock func(), err error) {
	return sys.TakeTurn(ctx, path+lockSuffix)
}
