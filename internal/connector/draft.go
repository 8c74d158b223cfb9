package connector

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/transport/client"
)

// maxDraftTime limits TryDraft, whatever the timeout and the number of addresses are.
const maxDraftTime = 30 * time.Second

// TryDraft is like Try for valid settings that are not in effect. It does not affect a running
// connector of the same name, and leaves nothing at the remote endpoint. The error says what to
// check, if the cause is a common one.
func (con *Connectors) TryDraft(ctx context.Context, name string, k config.Connector) (string, error) {
	c := con.newConnector(name, k)
	c.IsDraft = true
	ctx, cancel := context.WithTimeout(ctx, min(c.ConnectTimeout(), maxDraftTime))
	defer cancel()
	result, err := c.tryAddresses(ctx)
	if err == nil {
		return result, nil
	} else if fix := suggestFix(err); fix != "" {
		err = fmt.Errorf("%w; %s", err, fix)
	}
	return "", err
}

// suggestFix returns what to check after a failed test, or "".
func suggestFix(err error) string {
	network, _ := errors.AsType[net.Error](err)
	operation, _ := errors.AsType[*net.OpError](err)
	advised, _ := errors.AsType[driver.Advised](err)
	switch {
	case hasType[*net.DNSError](err):
		return "check the host name in the URL"
	case hasType[x509.UnknownAuthorityError](err):
		return "set tls.ca to the certificate of the CA that signed the remote certificate"
	case hasType[x509.HostnameError](err):
		return "use a host name in the URL that the remote certificate lists"
	case hasType[tls.RecordHeaderError](err), errors.Is(err, http.ErrSchemeMismatch):
		return "the port does not use TLS; check the scheme and the port in the URL"
	case network != nil && network.Timeout(), errors.Is(err, driver.ErrNoResponse):
		return "the endpoint did not respond in time; check the host and the port in the URL, and any firewall"
	case operation != nil && operation.Op == "dial":
		return "check the host and the port in the URL, and that the endpoint is running"
	case hasType[*client.ConnectRefusedError](err):
		return "check the username and the password, and that the remote broker accepts the test's client ID, which ends with -in-try"
	case advised != nil && advised.Advice() != "":
		return advised.Advice()
	case driver.IsClosedByPeer(err) && !strings.Contains(err.Error(), ";"):
		return "check that the scheme of the URL matches the port, which may require TLS"
	}
	return ""
}

func hasType[E error](err error) bool {
	_, found := errors.AsType[E](err)
	return found
}
