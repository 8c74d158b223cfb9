package mqtt

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"time"

	"golang.org/x/net/http/httpproxy"
	"golang.org/x/net/proxy"

	"github.com/millrace-mq/millrace/internal/transport/client"
)

var proxyPorts = map[string]string{"http": "80", "https": "443", "socks5": "1080", "socks5h": "1080"}

// dialWithProxy connects to address, through the proxy that the environment specifies for it. As
// for webhooks, HTTPS_PROXY applies if secure is true, and HTTP_PROXY otherwise. socket is the TCP
// connection at the bottom of conn.
func dialWithProxy(ctx context.Context, address string, secure bool) (conn, socket net.Conn, err error) {
	target := &url.URL{Scheme: "http", Host: address}
	if secure {
		target.Scheme = "https"
	}
	via, err := httpproxy.FromEnvironment().ProxyFunc()(target)
	if err == nil && via == nil {
		socket, err = client.DialSystem(ctx, "tcp", address)
		return socket, socket, err
	}
	if err == nil {
		socket, err = client.DialSystem(ctx, "tcp", net.JoinHostPort(via.Hostname(), cmp.Or(via.Port(), proxyPorts[via.Scheme])))
	}
	if err == nil {
		stop := context.AfterFunc(ctx, func() { _ = socket.SetDeadline(time.Unix(1, 0)) })
		conn, err = openTunnel(socket, via, address)
		if !stop() {
			err = ctx.Err()
		}
		if err == nil {
			return conn, socket, nil
		}
		_ = socket.Close()
	}
	// Do not wrap err. negotiateVersion would mistake it for a response of the broker.
	return nil, nil, &net.OpError{Op: "proxyconnect", Net: "tcp", Err: fmt.Errorf("%s; check the proxy, or add the broker to NO_PROXY", err.Error())}
}

// openTunnel asks the proxy via, which conn is connected to, for a tunnel to address.
func openTunnel(conn net.Conn, via *url.URL, address string) (net.Conn, error) {
	switch via.Scheme {
	case "socks5", "socks5h":
		socks, err := proxy.FromURL(via, connectedDialer{conn})
		if err != nil {
			return nil, err
		}
		return socks.Dial("tcp", address)
	case "https":
		conn = tls.Client(conn, &tls.Config{ServerName: via.Hostname(), MinVersion: tls.VersionTLS12})
	}
	request := &http.Request{Method: http.MethodConnect, URL: &url.URL{Opaque: address}, Host: address, Header: http.Header{"User-Agent": {"millrace"}}}
	if password, _ := via.User.Password(); via.User != nil {
		request.Header.Set("Proxy-Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(via.User.Username()+":"+password)))
	}
	if err := request.Write(conn); err != nil {
		return nil, err
	}
	// The reader takes no data of the tunnel, because a broker sends nothing before its client.
	response, err := http.ReadResponse(bufio.NewReader(io.LimitReader(conn, maxProxyResponseBytes)), request)
	if err != nil {
		return nil, err
	} else if response.StatusCode/100 != 2 {
		return nil, fmt.Errorf("the proxy %s refused a tunnel to %s with status %s", via.Host, address, response.Status)
	}
	return conn, nil
}

const maxProxyResponseBytes = 64 << 10

// connectedDialer is a proxy.Dialer that returns an existing connection.
type connectedDialer struct{ conn net.Conn }

// Dial implements proxy.Dialer.
func (d connectedDialer) Dial(_, _ string) (net.Conn, error) { return d.conn, nil }
