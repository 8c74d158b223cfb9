package config

// Admin holds the settings of the admin section.
type Admin struct {
	// HOST:PORT of the admin listener, which serves the dashboard, the admin API, /livez, /readyz
	// and /metrics. Empty: the admin listener is disabled.
	Address string `yaml:"address"`

	// Whether Go profiles, including mutex and block profiles, are served under /debug/pprof/. They
	// require the admin role. This adds a small overhead even when no profile is being requested.
	Pprof bool `yaml:"pprof"`

	// Bearer token with the admin role. If it is set, every request must be authenticated, except
	// the health checks, the login and the OpenAPI description.
	// Unset: no token is required, and /api/ grants the admin role to local
	// requests from root and from the operating system user that runs the node.
	Token Secret `yaml:"token" reload:"yes"`

	// Bearer token with the operator role, which can view, disconnect, pause, purge and redrive,
	// but cannot create or delete resources. Unset: no operator token.
	OperatorToken Secret `yaml:"operator_token" reload:"yes"`

	// Bearer token with the read-only viewer role. Unset: no viewer token.
	ViewerToken Secret `yaml:"viewer_token" reload:"yes"`

	// Bearer token that grants access only to /metrics, for Prometheus. Unset: no metrics token.
	MetricsToken Secret `yaml:"metrics_token"`

	// Whether /metrics is served without authentication, for Prometheus scrapers that have no
	// token. The metrics reveal the names of listeners, queues and connectors.
	PublicMetrics bool `yaml:"public_metrics"`

	// HTTPS for the admin listener. With a certificate, the listener no longer accepts plain HTTP.
	TLS AdminTLS `yaml:"tls"`

	// Single sign-on (SSO) for the dashboard with OpenID Connect (OIDC).
	OIDC OIDC `yaml:"oidc"`
}

// AdminTLS holds the settings of the admin.tls section.
type AdminTLS struct {
	// PEM file with the HTTPS certificate and its chain. If it is set, the admin listener accepts
	// only HTTPS. Reloaded on SIGHUP. Unset: plain HTTP.
	Cert string `yaml:"cert"`

	// PEM file with the private key of the HTTPS certificate. Reloaded on SIGHUP.
	Key string `yaml:"key"`
}

// OIDC holds the settings of the admin.oidc section.
type OIDC struct {
	// Issuer URL of the OpenID Connect (OIDC) provider for dashboard single sign-on (SSO), such as
	// Keycloak, Entra ID or Okta. Omit the suffix /.well-known/openid-configuration. A user's
	// groups at the provider determine their role. Unset: SSO is disabled.
	Issuer string `yaml:"issuer"`

	// OAuth client ID under which Millrace is registered with the provider.
	ClientID string `yaml:"client_id"`

	// OAuth client secret. Omit it if the provider does not require one.
	ClientSecret Secret `yaml:"client_secret"`

	// External URL of the dashboard, such as https://mqtt.example.com:18083. At the provider,
	// register this URL followed by /api/v1/sign-on/done as the redirect URI.
	URL string `yaml:"url"`

	// OAuth scopes to request, in addition to openid. Empty: profile and email, and groups if the
	// provider's discovery document lists that scope.
	Scopes []string `yaml:"scopes"`

	// Token claim that contains the user's groups, as a list or one string.
	GroupsClaim string `yaml:"groups_claim"`

	// How to read a groups claim that is one string; see access.jwt.groups_separator.
	GroupsSeparator string `yaml:"groups_separator" one:"unknown|none|space|comma"`

	// Provider groups whose members get the admin role.
	Admins []string `yaml:"admins"`

	// Provider groups whose members get the operator role.
	Operators []string `yaml:"operators"`

	// Provider groups whose members get the viewer role.
	Viewers []string `yaml:"viewers"`
}

// Telemetry holds the settings of the telemetry section.
type Telemetry struct {
	// URL of an OpenTelemetry collector that accepts OTLP over HTTP, such as http://collector:4318.
	// The node exports spans for messages whose publisher requests tracing with the traceparent
	// user property, and for a sample of other messages (see one_in). Empty: tracing is disabled.
	Endpoint URL `yaml:"endpoint"`

	// Sampling rate for messages without a traceparent property: on average, one in this many is
	// traced. 0: none of them are traced.
	OneIn int `yaml:"one_in" min:"0" max:"1000000000"`
}
