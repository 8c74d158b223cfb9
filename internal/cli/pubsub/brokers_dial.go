package pubsub

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"syscall"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// dial connects to a broker. Common connection errors include a suggested fix.
func dial(ctx context.Context, o client.Options) (*client.Client, error) {
	c, err := client.Dial(ctx, o)
	if err != nil {
		err = describeDialError(o.URL, o.TLS, err)
	}
	return c, err
}

// describeDialError replaces common connection errors with a message that states the likely cause
// and the fix. The TLS configuration may be nil.
func describeDialError(url string, conf *tls.Config, err error) error {
	var (
		authority x509.UnknownAuthorityError
		name      x509.HostnameError
		plain     tls.RecordHeaderError
		refused   *client.ConnectRefusedError
		malformed *mqtt.Error
	)
	hasCA, hasCert := conf != nil && conf.RootCAs != nil, conf != nil && len(conf.Certificates) > 0
	closed := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("no broker is listening at %s; start one with `millrace serve`, or set the address with --broker or --host and --port", url)
	case errors.As(err, &authority) && hasCA:
		return fmt.Errorf("%s: server certificate is not signed by a CA in the --ca file; set --ca to the certificate of the CA that signed the broker's certificate", url)
	case isTLSAlert(err, "certificate required") && !hasCert:
		return fmt.Errorf("%s: the broker requires a client certificate (mTLS); pass one with --cert FILE and --key FILE", url)
	case hasCert && (isTLSAlert(err, "certificate required") || isTLSAlert(err, "unknown certificate authority")):
		// crypto/tls sends no certificate if its issuer is not among the CAs that the server lists.
		return fmt.Errorf("%s: the broker does not accept the CA that signed the --cert certificate; use a certificate from a CA in the listener's tls.client_ca", url)
	case errors.As(err, &authority):
		return fmt.Errorf("%s: server certificate is signed by an unknown CA; pass the CA certificate with --ca FILE", url)
	case errors.As(err, &name):
		return fmt.Errorf("%s: %w; use --server-name to set the expected hostname", url, name)
	case errors.As(err, &refused):
		return err
	case errors.As(err, &malformed) && strings.HasPrefix(err.Error(), "waiting for CONNACK"):
		return fmt.Errorf("%s: the port does not seem to speak MQTT, because its response is not an MQTT packet; use the broker's MQTT port (1883 by default), or ws:// for a WebSocket port", url)
	case errors.Is(err, context.Canceled):
		return errors.New("interrupted")
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("%s: connection timed out; check that the address is a reachable MQTT broker, or increase --timeout", url)
	case errors.As(err, &plain), closed && errors.Is(err, client.ErrTLS):
		return fmt.Errorf("%s: the server does not use TLS on this port; try mqtt:// or ws://", url)
	case closed:
		return fmt.Errorf("%s: the server closed the connection without a response. The port may require TLS (use mqtts://) or serve another protocol. "+
			"The broker may also be temporarily unable to authenticate clients; check the broker's log", url)
	}
	return err
}

// isTLSAlert reports whether the server sent the TLS alert with the given description. It matches
// the text because crypto/tls does not export the type of received alerts.
func isTLSAlert(err error, description string) bool {
	return strings.HasSuffix(err.Error(), "remote error: tls: "+description)
}
