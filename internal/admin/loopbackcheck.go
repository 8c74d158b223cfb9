package admin

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"

	"github.com/millrace-mq/millrace/internal/access"
)

// The data folder is for the user of the node alone, and the API gives all that is in it. So where
// no token protects it, it answers that user, and root, on the same machine, by the connection that
// a request came on: who has its other end is known to the kernel.

// errStranger: a user of this machine who may not read the data folder either.
var errStranger = errors.New("without admin.token this is for the user that the node runs as, and for root")

// errUnknownUser: the system does not say whose a connection is.
var errUnknownUser = errors.New("set admin.token: this system does not tell which user asks")

// checkLocal tells why a request without a token is refused, nil if it is not.
func checkLocal(r *http.Request) error {
	if !loopback(r.RemoteAddr) || !loopback(r.Host) {
		return errors.New("without admin.token this is for the same machine only, by the name localhost or its address")
	}
	here, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	there := (&caller{remote: r.RemoteAddr}).address()
	err := access.CheckOwner(there, here)
	if errors.Is(err, access.ErrOtherUser) {
		return errStranger
	} else if err != nil {
		return fmt.Errorf("%w (%w)", errUnknownUser, err)
	}
	return nil
}

// loopback tells whether an address, with a port or without, is this machine's own.
func loopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		host = strings.Trim(address, "[]")
	}
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}
