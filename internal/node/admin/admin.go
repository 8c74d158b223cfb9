package admin

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/standby"
	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/node/admin/web"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/bans"
	"github.com/millrace-mq/millrace/internal/node/gateway"
	"github.com/millrace-mq/millrace/internal/node/historyservice"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/node/migration"
	"github.com/millrace-mq/millrace/internal/node/monitor"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/transport/listener"
)

// Options configures the admin listener.
type Options struct {
	Address string // HOST:PORT
	// Listen opens the listener. If it is nil, net.Listen does.
	Listen func(network, address string) (net.Listener, error)
	// Token grants the admin role. If it is set, protected endpoints require a token; /livez and
	// /readyz never do.
	Token string
	// OperatorToken and ViewerToken grant the operator and viewer roles. An empty token is
	// disabled.
	OperatorToken, ViewerToken string
	Pprof                      bool // serve profiles under /debug/pprof/
	// TLS holds the certificate for HTTPS. If it is nil, the listener serves plain HTTP.
	TLS *listener.TLS
	// SignOn enables single sign-on with an OpenID Connect provider. It may be nil.
	SignOn        *SingleSignOn
	PublicMetrics bool // serve /metrics without authentication
	// MetricsToken grants access only to /metrics. An empty token is disabled.
	MetricsToken string
	// Metrics serves /metrics. It is nil while the node is starting. In that state the API responds
	// with status 503, until Serve is called with complete options.
	Metrics http.Handler
	// Ready returns nil if the node is ready for clients, and otherwise the reason. It must be safe
	// for concurrent use.
	Ready func() error
	// Backup writes a backup of the node; see storage.Storage.Backup. It is nil if backups are
	// unavailable.
	Backup func(ctx context.Context, w io.Writer, partial bool) error
	// IsStandby limits the API to backups. Ready then describes the standby.
	IsStandby bool
	// EditUsers changes the users that were created through the API, and applies the result.
	EditUsers func(ctx context.Context, change func(*users.File) error) error
	// Explain answers q with the help of get, which requests a path of this API as the caller.
	Explain func(q *adminapi.ExplainQuery, zone *time.Location, get func(path string, result any) error) (adminapi.Findings, error)
	// Enter is gateway.Options.Connect.
	Enter func(asUser bool) (net.Conn, error)
	// LogInKey returns the identity and the rights, which may be nil, that a connection from Enter
	// gets for a user.
	LogInKey func(clientID, user string) (*broker.ClientIdentity, broker.Rights, error)
	// MemoryLimit is the node's, in bytes, or 0. Only Start reads it.
	MemoryLimit int64
	Log         *slog.Logger
	NodeComponents

	logins      *adminauth.LoginSessions
	keys        *adminauth.KeyCache
	audit       *adminauth.AuditLog
	guesses     *access.GuessLimiter // rate-limits attempts with invalid tokens
	conns       *connLimits
	gateway     *gateway.Gateway
	replyTopics *sync.Map
}

// NodeComponents holds the components of a running node that the API inspects and controls.
type NodeComponents struct {
	Name, Version string // node name and binary version
	Clock         *clock.Clock
	Broker        *broker.Broker
	Listeners     *listener.Set
	Queues        *queues.Set
	Replicas      *replicas.Controller
	Connectors    *connector.Connectors
	Monitor       *monitor.Monitor // measures rates only if the node has an admin listener
	Timeline      *Timeline        // nil if the node has no admin listener
	Bans          *bans.List
	Tenants       *TenantWork
	Importer      *migration.Importer
	Zone          string
	CheckReady    func() error // like Options.Ready
	// ReloadNode reloads settings, users and certificates, and returns what changed.
	ReloadNode func(ignoresEdits bool) (adminapi.ReloadReport, error)
	Config     Configurator
	Past       *historyservice.History // nil if message history is disabled
	// Users authenticates password logins. It is nil if an embedding program replaced
	// authentication; password login is then unavailable.
	Users *access.Authenticator
	Rules *access.Rules
	// Member, Routing and Standbys are nil on a standalone node.
	Standbys *standby.Supplier
	Member   *membership.LocalMember
	Routing  *routing.PeerNodes
}

// Server is the running admin listener.
type Server struct {
	http         http.Server
	conns        *connLimits
	gateway      *gateway.Gateway
	replyTopics  sync.Map // the global topics on which requests wait; see claimReplyTopic
	logins       *adminauth.LoginSessions
	audit        adminauth.AuditLog
	guesses      *access.GuessLimiter
	handler      atomic.Pointer[router]
	servingMu    sync.Mutex
	serving      Options // the options of handler; guarded by servingMu
	listener     net.Listener
	certificates *listener.Certificates // nil for plain HTTP
	profiles     bool
	done         chan struct{} // closed when the serving goroutine exits
}

// maxBody is the maximum size of a request body in bytes, unless the endpoint sets its own limit.
const maxBody = 64 << 10

// Start opens the admin listener and serves requests until Stop is called.
func Start(o Options) (*Server, error) {
	if o.Listen == nil {
		o.Listen = net.Listen
	}
	l, err := o.Listen("tcp", o.Address)
	if err != nil {
		return nil, fmt.Errorf("admin: %w", err)
	}
	var secure *listener.Certificates
	if o.TLS != nil {
		if secure, err = listener.NewCertificates(*o.TLS); err != nil {
			return nil, errors.Join(fmt.Errorf("admin: %w", err), l.Close())
		}
		l = tls.NewListener(l, secure.Config())
	}
	s := &Server{listener: l, certificates: secure, conns: newConnLimits(o.MemoryLimit), logins: new(adminauth.LoginSessions), guesses: access.NewGuessLimiter(), profiles: o.Pprof, done: make(chan struct{})}
	s.gateway = gateway.New(gateway.Options{
		Connect:        func(asUser bool) (net.Conn, error) { return s.handler.Load().o.Enter(asUser) },
		MaxTopicLevels: func() int { return s.handler.Load().o.Broker.MaxTopicLevels() },
	})
	s.Serve(o)
	s.http = http.Server{
		Handler:           http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { s.handler.Load().ServeHTTP(w, r) }),
		ReadHeaderTimeout: 5 * time.Second,
		ReadTimeout:       10 * time.Second,
		WriteTimeout:      30 * time.Second, // the pprof handlers extend this deadline
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    16 << 10,
		ConnState:         s.trackConnState,
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, connContextKey{}, c)
		},
		ErrorLog: log.New(serverErrorWriter{o.Log}, "", 0),
	}
	if o.Pprof {
		setContentionProfiling(true)
	}
	if host, _, err := net.SplitHostPort(l.Addr().String()); err == nil && o.Token == "" && !net.ParseIP(host).IsLoopback() {
		o.Log.Warn("admin listener is reachable from other machines but has no token", "address", l.Addr().String(), "setting", "admin.token")
	}
	go func() { // exits when Stop closes the listener
		defer close(s.done)
		if err := s.http.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			o.Log.Error("admin listener failed", "error", err)
		}
	}()
	return s, nil
}

// serverErrorWriter logs the errors of an http.Server. It uses the same log message for all errors,
// so that the log's rate limit, which applies per message, covers them together. The error text
// cannot serve as the message, because it includes the peer's port and so differs every time.
type serverErrorWriter struct{ log *slog.Logger }

// Write implements io.Writer.
func (w serverErrorWriter) Write(text []byte) (int, error) {
	w.log.Warn("admin HTTP server error", "error", strings.TrimSpace(string(text)))
	return len(text), nil
}

// Serve replaces the handler with one built from o. The listening address does not change.
func (s *Server) Serve(o Options) {
	s.servingMu.Lock()
	defer s.servingMu.Unlock()
	s.serving = o
	s.replaceHandler()
}

// replaceHandler builds a handler from s.serving. The caller must hold servingMu.
func (s *Server) replaceHandler() {
	o := s.serving
	o.conns, o.gateway, o.replyTopics = s.conns, s.gateway, &s.replyTopics
	o.logins = s.logins
	o.audit = &s.audit
	o.guesses = s.guesses
	s.handler.Store(routes(o))
}

// SetTokens replaces the configured tokens for all later requests.
func (s *Server) SetTokens(admin, operator, viewer string) {
	s.servingMu.Lock()
	defer s.servingMu.Unlock()
	if o := &s.serving; o.Token != admin || o.OperatorToken != operator || o.ViewerToken != viewer {
		o.Token = admin
		o.OperatorToken = operator
		o.ViewerToken = viewer
		s.replaceHandler()
	}
}

// trackConnState is the http.Server.ConnState callback. It counts connections against the
// connection limits.
func (s *Server) trackConnState(c net.Conn, now http.ConnState) {
	switch now {
	case http.StateNew:
		s.conns.add(c)
	case http.StateIdle:
		s.conns.markIdle(c)
	case http.StateClosed, http.StateHijacked:
		s.conns.remove(c)
	}
}

// connContextKey is the context key for the net.Conn of a request.
type connContextKey struct{}

// ReloadCertificate reloads the TLS certificate, and reports whether the listener has one. On
// error, the previous certificate stays in use.
func (s *Server) ReloadCertificate() (hasCertificate bool, err error) {
	if s.certificates == nil {
		return false, nil
	}
	if err := s.certificates.Reload(); err != nil {
		return true, fmt.Errorf("admin listener: failed to reload certificate, keeping the previous one: %w", err)
	}
	return true, nil
}

// Addr returns the listening address.
func (s *Server) Addr() net.Addr { return s.listener.Addr() }

// Stop closes the listener, and closes each connection once its request has completed or ctx is
// done.
func (s *Server) Stop(ctx context.Context) error {
	s.gateway.Close()
	err := s.http.Shutdown(ctx)
	if err != nil {
		err = errors.Join(err, s.http.Close())
	}
	<-s.done
	if s.profiles {
		setContentionProfiling(false)
	}
	return err
}

// routes returns the router for all requests of the admin listener.
func routes(o Options) *router {
	o.keys = new(adminauth.KeyCache)
	mux := newRouter(&o)
	mux.handle("GET /livez", adminauth.Anyone, func(w http.ResponseWriter, _ *http.Request) { writeJSONField(w, http.StatusOK, "status", "live") })
	mux.handle("GET /readyz", adminauth.Anyone, func(w http.ResponseWriter, _ *http.Request) {
		if err := o.Ready(); err != nil {
			writeJSONField(w, http.StatusServiceUnavailable, "error", err.Error())
			return
		}
		writeJSONField(w, http.StatusOK, "status", "ready")
	})
	web.Register(func(pattern string, h http.HandlerFunc) { mux.handle(pattern, adminauth.Anyone, h) })
	if o.Pprof {
		mux.handle("/debug/pprof/", adminauth.Admin, pprofHandler().ServeHTTP)
	}
	if o.Metrics == nil {
		mux.handle("/", adminauth.Anyone, func(w http.ResponseWriter, _ *http.Request) {
			writeJSONField(w, http.StatusServiceUnavailable, "error", "the node is starting; see /readyz for progress")
		})
		return mux
	}
	scraper := adminauth.Viewer
	if o.PublicMetrics || o.Token == "" { // a scraper usually runs as another operating system user
		scraper = adminauth.Anyone
	}
	mux.handle("GET /metrics", scraper, o.Metrics.ServeHTTP)
	if o.IsStandby {
		registerStandbyRoutes(&o, mux)
	} else {
		newAPI(o, mux)
	}
	return mux
}

// jsonErrors wraps mux so that its 404 and 405 responses are JSON instead of plain text.
func jsonErrors(mux *http.ServeMux) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, pattern := mux.Handler(r); pattern != "" {
			mux.ServeHTTP(w, r)
			return
		}
		// Let the mux choose between 404 and 405, and list the allowed methods.
		answer := &discardingResponseWriter{header: http.Header{}}
		mux.ServeHTTP(answer, r)
		if allow := answer.header.Get("Allow"); allow != "" {
			w.Header().Set("Allow", allow)
		}
		code := answer.code
		if code < 400 {
			code = http.StatusNotFound // the mux would redirect a non-canonical path
		}
		writeJSONField(w, code, "error", strings.ToLower(http.StatusText(code)))
	})
}

// discardingResponseWriter keeps the status and header of a response, and drops its body.
type discardingResponseWriter struct {
	header http.Header
	code   int
}

func (d *discardingResponseWriter) Header() http.Header         { return d.header }
func (d *discardingResponseWriter) WriteHeader(code int)        { d.code = code }
func (d *discardingResponseWriter) Write(b []byte) (int, error) { return len(b), nil }

// writeJSONField responds with a JSON object that has a single field.
func writeJSONField(w http.ResponseWriter, code int, key, value string) {
	writeJSON(w, code, map[string]string{key: value})
}

func writeJSON(w http.ResponseWriter, code int, body any) {
	setJSONHeaders(w)
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(body) // the client may have disconnected
}
