package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"syscall"

	"github.com/millrace-mq/millrace/internal/transport/client"
)

// dial connects to a broker. Common connection errors include a suggested fix.
func dial(ctx context.Context, o client.Options) (*client.Client, error) {
	c, err := client.Dial(ctx, o)
	if err != nil {
		err = describeDialError(o.URL, err)
	}
	return c, err
}

// describeDialError replaces common connection errors with a message that states the likely cause
// and the fix.
func describeDialError(url string, err error) error {
	var (
		authority x509.UnknownAuthorityError
		name      x509.HostnameError
		plain     tls.RecordHeaderError
		refused   *client.ConnectRefusedError
	)
	closed := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("no broker is listening at %s; start one with `millrace serve`, or set the address with --broker or --host and --port", url)
	case errors.As(err, &authority):
		return fmt.Errorf("%s: server certificate is signed by an unknown CA; pass the CA certificate with --ca FILE", url)
	case errors.As(err, &name):
		return fmt.Errorf("%s: %w; use --server-name to set the expected hostname", url, name)
	case errors.As(err, &refused):
		return err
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
