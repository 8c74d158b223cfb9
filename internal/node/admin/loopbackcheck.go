package admin

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"

	"github.com/millrace-mq/millrace/internal/access"
)

// The API exposes all contents of the data directory, which only the operating system user that
// runs the node can read. If admin.token is not set, the API therefore accepts unauthenticated
// requests only from that user or root on the same machine. To identify the user, the node asks the
// kernel who owns the other end of the loopback connection.

// errOtherLocalUser is returned if a local request comes from an operating system user other than
// root or the user that runs the node.
var errOtherLocalUser = errors.New("admin.token is not set, so only root and the user that runs the node are allowed")

// errUnknownUser is returned if the operating system cannot report the owner of a connection.
var errUnknownUser = errors.New("cannot identify the local user on this system; set admin.token")

// checkLocal returns an error unless the request comes over loopback from the node's operating
// system user or root.
func checkLocal(r *http.Request) error {
	if !isLoopback(r.RemoteAddr) || !isLoopback(r.Host) {
		return errors.New("admin.token is not set, so requests must come from the same machine and be addressed to localhost or a loopback address")
	}
	here, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	remoteAddr := (&caller{remote: r.RemoteAddr}).address()
	err := access.CheckOwner(remoteAddr, here)
	if errors.Is(err, access.ErrOtherUser) {
		return errOtherLocalUser
	} else if err != nil {
		return fmt.Errorf("%w (%w)", errUnknownUser, err)
	}
	return nil
}

// isLoopback reports whether address, with or without a port, is localhost or a loopback IP
// address.
func isLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		host = strings.Trim(address, "[]")
	}
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}
