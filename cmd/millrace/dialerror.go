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

	"github.com/millrace-mq/millrace/internal/client"
)

// dial connects to a broker, or says what to do about why it cannot.
func dial(ctx context.Context, o client.Options) (*client.Client, error) {
	c, err := client.Dial(ctx, o)
	if err != nil {
		err = unreachable(o.URL, err)
	}
	return c, err
}

// unreachable puts the usual reasons why there is no connection into words.
func unreachable(url string, err error) error {
	var (
		authority x509.UnknownAuthorityError
		name      x509.HostnameError
		plain     tls.RecordHeaderError
		refused   *client.ConnectRefusedError
	)
	closed := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("no broker listens at %s: `millrace serve` starts one, --host and --port or --broker say where another is", url)
	case errors.As(err, &authority):
		return fmt.Errorf("%s: the certificate is signed by nobody whom this machine trusts: give the authority's with --ca FILE", url)
	case errors.As(err, &name):
		return fmt.Errorf("%s: %w; --server-name says which name to look for", url, name)
	case errors.As(err, &refused):
		return err
	case errors.Is(err, context.Canceled):
		return errors.New("interrupted")
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("%s: no answer in time (--timeout): is it a broker, and can this machine reach it?", url)
	case errors.As(err, &plain), closed && errors.Is(err, client.ErrTLS):
		return fmt.Errorf("%s: no TLS is spoken there; without it, brokers are at mqtt:// or ws://", url)
	case closed:
		return fmt.Errorf("%s: the connection was closed without an answer: is it for TLS (mqtts://, --ca), or for another protocol?", url)
	}
	return err
}
