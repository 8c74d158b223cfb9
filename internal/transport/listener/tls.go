package listener

import (
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/platform/textfile"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// TLS configures a listener's server certificate and optional client certificate authentication
// (mTLS).
type TLS struct {
	// CertFile and KeyFile are the paths of PEM files. CertFile holds the certificate chain, leaf
	// first.
	CertFile, KeyFile string
	// ClientCAFile is a PEM file of the CAs that client certificates are verified against. If it is
	// empty, no client certificate is requested.
	ClientCAFile string
	// ClientOptional also accepts clients without a certificate. A certificate that is presented
	// must still be valid.
	ClientOptional bool
	// MinVersion is "1.2" or "1.3"; empty means 1.2.
	MinVersion string
	// CipherSuites lists the enabled TLS 1.2 cipher suites; nil means the defaults of crypto/tls.
	CipherSuites []uint16
	// MaxRecord is the maximum size in bytes of TLS records sent after the handshake; 0 means the
	// protocol maximum of 16 KiB.
	MaxRecord int
	// TicketSecrets returns the secrets from which session ticket keys are derived. It must return
	// at least one, and the first is used for new tickets. It is called for each handshake and must
	// not block. If TicketSecrets is nil, the keys are random and exist only in memory.
	TicketSecrets func() [][32]byte
	// TicketScope is an additional input to the session ticket keys. Listeners with different
	// scopes do not accept each other's tickets, even if they have the same secrets.
	TicketScope string
}

// load reads the certificate, key and CA files and builds a TLS configuration. It also returns the
// contents of the client CA file.
func (t *TLS) load() (*tls.Config, []byte, error) {
	cert, err := textfile.ReadKeyPair(t.CertFile, t.KeyFile)
	if err != nil {
		return nil, nil, fmt.Errorf("failed to load certificate %s: %w", t.CertFile, err)
	}
	cfg := &tls.Config{
		Certificates: []tls.Certificate{cert},
		MinVersion:   tls.VersionTLS12,
		CipherSuites: t.CipherSuites,
	}
	_, isRSA := cert.PrivateKey.(*rsa.PrivateKey)
	fitsKey := func(id uint16) bool { return strings.Contains(tls.CipherSuiteName(id), "_RSA_") == isRSA }
	if len(t.CipherSuites) > 0 && !slices.ContainsFunc(t.CipherSuites, fitsKey) {
		return nil, nil, fmt.Errorf("no configured cipher suite works with certificate %s; add an RSA suite for an RSA key, or an ECDSA suite for any other key", t.CertFile)
	}
	switch t.MinVersion {
	case "", "1.2":
	case "1.3":
		cfg.MinVersion = tls.VersionTLS13
	default:
		return nil, nil, fmt.Errorf("unsupported minimum TLS version %q; use 1.2 or 1.3", t.MinVersion)
	}
	if t.ClientCAFile == "" {
		if t.ClientOptional {
			return nil, nil, errors.New("client certificates are configured as optional, but no client CA file is set to verify them")
		}
		return cfg, nil, nil
	}
	clientCAs, err := textfile.Read(t.ClientCAFile)
	if err != nil {
		return nil, nil, fmt.Errorf("failed to read client CA file: %w", err)
	}
	cfg.ClientCAs = x509.NewCertPool()
	if !cfg.ClientCAs.AppendCertsFromPEM(clientCAs) {
		return nil, nil, fmt.Errorf("client CA file %s contains no PEM certificates", t.ClientCAFile)
	}
	cfg.ClientAuth = tls.RequireAndVerifyClientCert
	if t.ClientOptional {
		cfg.ClientAuth = tls.VerifyClientCertIfGiven
	}
	return cfg, clientCAs, nil
}

// Certificates is the TLS configuration of a listener, which can be replaced while it is in use.
type Certificates struct {
	files   TLS
	current atomic.Pointer[tls.Config] // replaced with mu held
	// anchors is the set of the client CAs of current, in DER. It is replaced with mu held.
	anchors atomic.Pointer[map[string]bool]

	mu      sync.Mutex
	binding ticketBinding // guarded by mu
	secrets [][32]byte    // guarded by mu; the source of the ticket keys of current
}

// NewCertificates loads the given certificate, key and CA files.
func NewCertificates(files TLS) (*Certificates, error) {
	c := &Certificates{files: files}
	return c, c.Reload()
}

// Reload rereads the files. If that fails, the previous configuration stays in use.
func (c *Certificates) Reload() error {
	var cfg *tls.Config
	var clientCAs []byte
	err := vfs.RetryIfExhausted(func() (err error) {
		cfg, clientCAs, err = c.files.load()
		return err
	})
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.binding.updateBinding(c.files.TicketScope, cfg, clientCAs); err != nil {
		return err
	}
	c.secrets = nil
	anchors := map[string]bool{}
	for block, rest := pem.Decode(clientCAs); block != nil; block, rest = pem.Decode(rest) {
		anchors[string(block.Bytes)] = true
	}
	c.current.Store(cfg)
	c.anchors.Store(&anchors)
	return nil
}

// trusts reports whether a chain that was verified earlier leads to one of the current client CAs.
func (c *Certificates) trusts(chain []*x509.Certificate) bool {
	anchors := *c.anchors.Load()
	if slices.ContainsFunc(chain, func(ca *x509.Certificate) bool { return anchors[string(ca.Raw)] }) {
		return true
	}
	// The CA's certificate may have been renewed, or replaced by that of its own issuer.
	o := x509.VerifyOptions{Roots: c.current.Load().ClientCAs, Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	for _, ca := range chain[1:] {
		o.Intermediates.AddCert(ca)
	}
	_, err := chain[0].Verify(o)
	return err == nil
}

// Config returns a TLS configuration that uses the most recently loaded certificates for each
// handshake. Clients can still resume TLS sessions after the server certificate is reloaded.
func (c *Certificates) Config() *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS12,
		GetConfigForClient: c.prepareConfig,
	}
}
