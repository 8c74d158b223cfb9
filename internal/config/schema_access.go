package config

import "time"

// Access holds the settings of the access section.
type Access struct {
	// Whether anonymous clients may connect. true: from anywhere. false: never. auto: only from the
	// local machine, and only until the first user is added; any credentials that these clients
	// send are ignored.
	Anonymous string `yaml:"anonymous" one:"auto|true|false" reload:"yes"`

	// Password file, with one user and password hash per line. Manage it with `millrace user`.
	// Mosquitto password files and dynamic-security.json work without conversion. Reloaded on
	// SIGHUP. Empty: the file named users in node.data_dir, if it exists.
	Users string `yaml:"users" reload:"yes"`

	// File with the ACL rules that authorize publishes and subscriptions; see
	// docs/authorization.md. The extension selects the format: .yaml for Millrace rules, .json for
	// Mosquitto's dynamic-security.json, and any other for a Mosquitto ACL file. Reloaded on
	// SIGHUP. Empty: the file named rules, rules.yaml or rules.json in node.data_dir, which is
	// where restoring a backup puts it. Without a rules file, every accepted client may publish and
	// subscribe to all topics.
	Rules string `yaml:"rules" reload:"yes"`

	// Field of the client certificate that provides the user name (mTLS authentication): the
	// subject's common name (common_name), or the first subject alternative name of type dns, email
	// or uri. A client whose certificate has this field needs no password. none: certificates are
	// checked only in the TLS handshake and do not identify a user. See
	// listeners.*.tls.client_auth.
	CertificateUser string `yaml:"certificate_user" one:"none|common_name|dns|email|uri" reload:"yes"`

	// File with certificate revocation lists (CRLs), in PEM or DER format. Clients with a revoked
	// certificate are refused. The file is reloaded on SIGHUP, which also disconnects clients whose
	// certificate has been revoked. The signature of a list is verified if its CA's certificate is
	// in a listener's client_ca file or in this file.
	CRL string `yaml:"crl" reload:"yes"`

	// JSON Web Token (JWT) authentication. Clients send the token as their password or user name.
	JWT JWT `yaml:"jwt"`

	// HTTP authentication by an external service, compatible with EMQX.
	HTTP HTTPAuth `yaml:"http"`

	// Order in which the configured authentication methods are tried. Each method accepts the
	// client, refuses it, or passes it to the next method.
	Order []string `yaml:"order" reload:"yes"`
}

// JWT holds the settings of the access.jwt section.
type JWT struct {
	// Shared secret that verifies JWTs signed with HS256, HS384 or HS512.
	Secret Secret `yaml:"secret" reload:"yes"`

	// Public keys that verify JWTs signed with RS, PS, ES or EdDSA algorithms: a file with PEM
	// blocks or a JWK Set (JWKS), or a JWKS URL. The URL is fetched every five minutes, and when a
	// token uses an unknown key. Set either keys or secret.
	Keys URL `yaml:"keys" reload:"yes"`

	// Required issuer (iss claim) of a token. Empty: any issuer.
	Issuer string `yaml:"issuer" reload:"yes"`

	// Required audience (aud claim) of a token. Empty: any audience.
	Audience string `yaml:"audience" reload:"yes"`

	// JWT claim that contains the user name, or several separated by commas. The first one that a
	// token has is used.
	UserClaim string `yaml:"user_claim" reload:"yes"`

	// Whether the user name in CONNECT must equal the value of user_claim. If false, the claim
	// replaces the user name.
	MatchUser bool `yaml:"match_user" reload:"yes"`

	// JWT claim that contains the only client ID that may use the token. Empty: any client ID may
	// use it.
	ClientClaim string `yaml:"client_claim" reload:"yes"`

	// JWT claim that identifies a device if its token lacks user_claim. The client ID must equal
	// the claim's value, and the user name is "device:" followed by that value. It has no effect
	// with match_user. Empty: tokens without user_claim are refused.
	DeviceClaim string `yaml:"device_claim" reload:"yes"`

	// JWT claim that contains the user's groups, as a list or a space-separated string. Members of
	// the group superuser bypass all ACL rules.
	GroupsClaim string `yaml:"groups_claim" reload:"yes"`
}

// HTTPAuth holds the settings of the access.http section.
type HTTPAuth struct {
	// URL of the HTTP authentication service, which is called for each connecting client. The
	// service responds with status 204 to accept the client, or with status 200 and a JSON object
	// with the fields result (allow, deny or ignore), is_superuser, client_attrs, acl and
	// expire_at. Any other status below 500, except 429, is treated as ignore. If the service is
	// unavailable, the client is refused with a temporary error so that it retries. Empty: HTTP
	// authentication is disabled.
	URL URL `yaml:"url" reload:"yes"`

	// HTTP method of the request. POST sends the fields as a JSON object, and GET sends them as
	// query parameters.
	Method string `yaml:"method" one:"POST|GET" reload:"yes"`

	// Request fields, each as NAME=TEXT. In TEXT, the placeholders ${username}, ${password},
	// ${clientid}, ${peerhost}, ${listener}, ${cert_common_name} and ${cert_subject} are replaced
	// with the values of the connecting client.
	Fields SecretPairs `yaml:"fields" reload:"yes"`

	// Value of the Authorization header, which authenticates the node to the service. Empty: the
	// header is not sent.
	Authorization Secret `yaml:"authorization" reload:"yes"`

	// Timeout of an authentication request.
	Timeout time.Duration `yaml:"timeout" min:"100ms" max:"5s" reload:"yes"`

	// PEM file with the CA certificates that verify the service's certificate. Empty: the system's
	// CA certificates.
	CA string `yaml:"ca" reload:"yes"`
}
