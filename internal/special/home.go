package special

import (
	"context"
	"fmt"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/keeper"
)

// A listener follows its process to another node: the role iod there binds the process's new socket to the same file,
// and the node that it has left says that it is the home no more.

// HomeAttribute is an extended attribute that a socket has on the node that is its home, and that no server hears of.
// Its value is the File; it is set with any.
const HomeAttribute = "trusted.ssi.home"

// MethodAdopt is that of the role iod for an Adoption, for root.
const MethodAdopt = "ssi.ipc.Adopt"

// Adoption has a socket listen at a file, whose home is this node from then on.
type Adoption struct {
	File    File   `json:"file"`
	Name    []byte `json:"name"` // for getsockname(2)
	PID     int    `json:"pid"`  // that has the socket, which has no name yet
	FD      int    `json:"fd"`
	Backlog int    `json:"backlog"` // negative if it does not listen
	// Whom clients take for their peer.
	User   uint32   `json:"user"`
	Group  uint32   `json:"group"`
	Groups []uint32 `json:"groups"`
}

// Adopt asks the role iod of this node. After an error the socket may be bound all the same.
func Adopt(ctx context.Context, a Adoption) error {
	return api.Ask(ctx, keeper.IODSocket, MethodAdopt, a, &struct{}{})
}

func linkOf(file int) string { return "/proc/self/fd/" + strconv.Itoa(file) }

// AtHome is the File of a descriptor of a socket's file on CFS; "" unless this node is its home.
func AtHome(file int) File {
	value := make([]byte, unix.PathMax)
	n, _ := unix.Getxattr(linkOf(file), HomeAttribute, value)
	return File(value[:max(n, 0)])
}

// SetHome says whether this node is the home of such a file.
func SetHome(file int, home bool) (err error) {
	if home {
		err = unix.Setxattr(linkOf(file), HomeAttribute, nil, 0)
	} else {
		err = unix.Removexattr(linkOf(file), HomeAttribute)
	}
	if err != nil {
		return fmt.Errorf("change the home of a socket: %w", err)
	}
	return nil
}
