package clients

import (
	"bufio"
	"crypto/tls"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// importPKI has the certificates of one test. foreign is not signed by the CA.
type importPKI struct {
	server, ann, nameless, revoked, foreign *tls.Certificate
}

// newImportPKI creates the certificates, and writes the files that the option lists name.
func newImportPKI(p *pair) *importPKI {
	save := func(file string, c tls.Certificate) *tls.Certificate {
		if err := testcert.WriteFiles(c, filepath.Join(p.dir, file+".pem"), filepath.Join(p.dir, file+".key")); err != nil {
			p.Fatal(err)
		}
		return &c
	}
	ca, ann := *save("ca", testcert.NewCA("ca")), pkix.Name{CommonName: "ann"}
	issue := func(file string, subject pkix.Name) *tls.Certificate {
		return save(file, testcert.Issue(ca, subject, "127.0.0.1"))
	}
	pki := &importPKI{
		server: issue("server", pkix.Name{CommonName: "127.0.0.1"}), ann: issue("ann", ann), revoked: issue("revoked", ann),
		nameless: issue("nameless", pkix.Name{Organization: []string{"plant"}}), foreign: save("foreign", testcert.NewCA("ann")),
	}
	p.write("crl.pem", string(testcert.RevocationList(ca, *pki.revoked)))
	if err := os.Mkdir(filepath.Join(p.dir, "hashed"), 0o700); err != nil {
		p.Fatal(err)
	}
	p.write("hashed/56c899cd.0", string(testcert.PEM(ca))) // OpenSSL's hash of the subject CN=ca
	return pki
}

// importClient is one way to connect to a listener.
type importClient struct {
	transport          string      // description of the TLS configuration
	tls                *tls.Config // nil: plaintext
	websocket          bool
	id, user, password string
}

func (c importClient) String() string {
	return fmt.Sprintf("%s, client %q, user %q, password %q", c.transport, c.id, c.user, c.password)
}

// listClients returns each combination of transport and credentials. Plaintext is always tried.
func (pki *importPKI) listClients(websocket, secure bool) (all []importClient) {
	present := func(c *tls.Certificate) *tls.Config {
		return &tls.Config{InsecureSkipVerify: true, GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return c, nil }}
	}
	old := present(pki.ann)
	old.MaxVersion, old.CipherSuites = tls.VersionTLS12, []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256}
	for transport, config := range map[string]*tls.Config{
		"plaintext": nil, "TLS without a certificate": present(&tls.Certificate{}), "TLS 1.2 with AES-128": old,
		"valid certificate": present(pki.ann), "revoked certificate": present(pki.revoked),
		"certificate without a common name": present(pki.nameless), "certificate of another CA": present(pki.foreign),
	} {
		if config != nil && !secure {
			continue
		}
		for _, who := range [][3]string{{"c1", "", ""}, {"", "", ""}, {"c1", "ann", "ann"}, {"c1", "bob", "bob"}, {"c1", "ann", "wrong"}, {"c1", "eve", "eve"}} {
			all = append(all, importClient{transport, config, websocket, who[0], who[1], who[2]})
		}
	}
	return all
}

// listGrants returns the operations that the broker at address allows the client, or none if it
// refuses the connection.
func (c importClient) listGrants(p *pair, address string) (grants []string) {
	conn, err := net.DialTimeout("tcp", address, testTimeout)
	if err != nil {
		p.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(testTimeout))
	if c.tls != nil {
		secure := tls.Client(conn, c.tls)
		if conn = secure; secure.Handshake() != nil {
			return nil
		}
	}
	if c.websocket {
		if conn, err = wire.Upgrade(conn, address, wire.Path, []string{"mqtt"}, nil); err != nil {
			return nil
		}
	}
	w := wire.New(quietTB{p}, conn, wire.V5, address+", "+c.String())
	connect := wire.Connect{Version: wire.V5, ClientID: c.id, Clean: true}
	if c.user != "" {
		connect.Username, connect.Password = &c.user, &c.password
	}
	if w.TryWrite(connect.Bytes()) != nil {
		return nil
	}
	if ack, err := w.Answer(); err != nil || ack.Code != 0 {
		return nil
	}
	grants = append(grants, "connect")
	topics := []string{"open/a", "open/a/b", "in/a", "ann/a", "ann/x", "other/a/b", "c1/a", "secret"}
	requests := [][]byte{wire.Subscribe(wire.V5, 100, []wire.Sub{{Filter: "#"}})}
	for i, topic := range topics {
		requests = append(requests, wire.Publish{Topic: topic, Payload: "x", QoS: 1, ID: uint16(i + 1)}.Bytes(wire.V5))
	}
	w.Write(requests...)
	for acks := 0; ; {
		switch packet := w.Read(); packet.Type {
		case wire.PUBLISH:
			grants = append(grants, "receive "+packet.Topic)
		case wire.PUBACK:
			if packet.Code < 0x80 {
				grants = append(grants, "publish "+topics[packet.ID-1])
			}
			if acks++; acks == len(topics) {
				w.Write(wire.Pingreq()) // its response follows all deliveries
			}
		case wire.PINGRESP:
			w.Leave()
			return grants
		}
	}
}

// quietTB omits the transcripts of the hundreds of connections of a failed test.
type quietTB struct{ *pair }

func (quietTB) Logf(string, ...any) {}

// serveBridge opens a port that acts as the remote broker of a bridge, and accepts both TLS and
// plaintext. observe waits for the first connection and describes how the bridge secures it.
func serveBridge(p *pair, certificate *tls.Certificate) (number string, observe func() string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() { l.Close() })
	result := make(chan string, 1)
	go func() { // ends with its first connection, or when l is closed
		if conn, err := l.Accept(); err == nil {
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(testTimeout))
			result <- describeBridge(conn, certificate)
		}
	}()
	_, number = port(l.Addr().String())
	return number, func() string {
		select {
		case description := <-result:
			return description
		case <-time.After(testTimeout):
			p.Fatal("the bridge does not connect")
			return ""
		}
	}
}

func describeBridge(conn net.Conn, certificate *tls.Certificate) string {
	in := bufio.NewReader(conn)
	if first, err := in.Peek(1); err != nil {
		return "sends nothing"
	} else if first[0] == wire.CONNECT<<4 {
		return "connects in plaintext"
	}
	secure := tls.Server(bufferedConn{conn, in}, &tls.Config{Certificates: []tls.Certificate{*certificate}, ClientAuth: tls.RequestClientCert})
	if secure.Handshake() != nil {
		return "rejects the remote certificate"
	}
	return fmt.Sprintf("connects with TLS and %d client certificates", min(1, len(secure.ConnectionState().PeerCertificates)))
}

// bufferedConn is a connection whose first bytes are already in a buffer.
type bufferedConn struct {
	net.Conn
	in io.Reader
}

func (c bufferedConn) Read(b []byte) (int, error) { return c.in.Read(b) }
