package config

import "time"

// Access holds the settings of the access section.
type Access struct {
	// Whether anonymous clients may connect. true: from anywhere. false: never. auto: only from the
	// local machine, and only until the first user is added; any credentials that these clients
	// send are ignored.
	Anonymous string `yaml:"anonymous" one:"auto|true|false" reload:"yes" label:"Anonymous clients" help:"Whether clients may connect without authentication. auto: only local ones, until a user exists." example:"false"`

	// Password file, with one user and password hash per line. Mosquitto password files and
	// dynamic-security.json work without conversion. A node never writes this file; users from
	// `millrace user add` are stored separately. A cluster stores the content that the file had at
	// `millrace config apply`. Unset: the file named users in node.data_dir, if it exists.
	Users string `yaml:"users" reload:"yes"`

	// File with the ACL rules that authorize publishes and subscriptions; see
	// docs/security/authorization.md. The extension selects the format: .yaml for Millrace rules,
	// .json for Mosquitto's dynamic-security.json, and any other for a Mosquitto ACL file. A
	// cluster stores its content, as for users. Unset: the file named rules, rules.yaml or
	// rules.json in node.data_dir, which is where restoring a backup puts it. Without a rules file,
	// clients may use all ordinary topics and queues. Once clients authenticate, the message
	// history, events, presence and the queues of connectors then need a built-in group.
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
	CRL string `yaml:"crl" reload:"yes" file:"yes"`

	// JSON Web Token (JWT) authentication. Clients send the token as their password or user name.
	JWT JWT `yaml:"jwt"`

	// HTTP authentication by an external service, compatible with EMQX.
	HTTP HTTPAuth `yaml:"http"`

	// Users and ACL rules in a PostgreSQL database; see docs/security/external-auth.md.
	PostgreSQL PostgreSQLAccess `yaml:"postgresql"`

	// Order in which the configured authentication methods are tried. Each method accepts the
	// client, refuses it, or passes it to the next method.
	Order []string `yaml:"order" reload:"yes"`

	// Sources of permissions, and the effect of a denial.
	Authorization Authorization `yaml:"authorization"`

	// Cache for the answers of HTTP services and PostgreSQL.
	Cache AccessCache `yaml:"cache"`

	// Pattern that each client ID must match, such as ${username}, ${cert_common_name} or sensor-*.
	// A * at the end matches any text. Other clients are refused with Client Identifier not valid
	// (0x85). It does not apply to listeners with login: off. Unset: any client ID.
	ClientIDPattern string `yaml:"client_id_pattern" reload:"yes"`

	// Tenant of each client; see docs/security/tenants.md. Use ${client_attrs.NAME} for a JWT claim
	// or an attribute from HTTP authentication, ${cert_organization} or ${cert_unit} for a
	// certificate, or ${tenant} to require a tenant from the password file, the HTTP response or
	// the database row. A client without a value is refused. Unset: only those three sources assign
	// tenants.
	Tenant string `yaml:"tenant" reload:"yes"`
}

// JWT holds the settings of the access.jwt section.
type JWT struct {
	// Shared secret that verifies JWTs signed with HS256, HS384 or HS512.
	Secret Secret `yaml:"secret" reload:"yes"`

	// Public keys that verify JWTs signed with RS, PS, ES or EdDSA algorithms: a file with PEM
	// blocks or a JWK Set (JWKS), or a JWKS URL. The URL is fetched every five minutes, and when a
	// token uses an unknown key. Set either keys or secret.
	Keys URL `yaml:"keys" reload:"yes" file:"yes"`

	// Required issuer (iss claim) of a token. Unset: any issuer.
	Issuer string `yaml:"issuer" reload:"yes"`

	// Audience (aud claim) that a token must name. For several, use a list or separate them by
	// commas. The value any accepts all tokens. Required with secret or keys.
	Audience string `yaml:"audience" reload:"yes" list:"yes"`

	// JWT claim that contains the user name, or several separated by commas. The first one that a
	// token has is used.
	UserClaim string `yaml:"user_claim" reload:"yes"`

	// Whether the user name in CONNECT must equal the value of user_claim. If false, the claim
	// replaces the user name.
	MatchUser bool `yaml:"match_user" reload:"yes"`

	// JWT claim that contains the only client ID that may use the token. Unset: any client ID may
	// use it.
	ClientClaim string `yaml:"client_claim" reload:"yes"`

	// JWT claim that identifies a device if its token lacks user_claim. The client ID must equal
	// the claim's value, and the user name is "device:" followed by that value. It has no effect
	// with match_user. Unset: tokens without user_claim are refused.
	DeviceClaim string `yaml:"device_claim" reload:"yes"`

	// JWT claim that contains the user's groups, as a list or one string. Members of
	// the group superuser bypass all ACL rules. The value none gives tokens no groups.
	GroupsClaim string `yaml:"groups_claim" reload:"yes"`

	// How to read a groups claim that is one string: as one name (none), or as names separated by a
	// space or a comma. With unknown, a token is refused if that string contains either, except
	// that the claims scope and scp are split at spaces. Set the same value on every node.
	GroupsSeparator string `yaml:"groups_separator" one:"unknown|none|space|comma" reload:"yes" scope:"node"`
}

// HTTPAuth holds the settings of the access.http section.
type HTTPAuth struct {
	// URL of the HTTP authentication service, which is called for each connecting client. The
	// service responds with status 204 to accept the client, or with status 200 and a JSON object
	// with the fields result (allow, deny or ignore), is_superuser, groups, tenant, client_attrs,
	// acl and expire_at. For the meaning of other statuses, see
	// docs/security/external-auth.md. If the service is unavailable, the client is refused with a
	// temporary error so that it retries. Unset: HTTP authentication is disabled.
	URL URL `yaml:"url" reload:"yes"`

	// HTTP method of the request. POST sends the fields as a JSON object, and GET sends them as
	// query parameters.
	Method string `yaml:"method" one:"POST|GET" reload:"yes"`

	// Request fields, each as NAME=TEXT. In TEXT, the placeholders ${username}, ${password},
	// ${clientid}, ${peerhost}, ${listener}, ${cert_common_name} and ${cert_subject} are replaced
	// with the values of the connecting client.
	Fields SecretPairs `yaml:"fields" reload:"yes"`

	// Value of the Authorization header, which authenticates the node to the service. Unset: the
	// header is not sent.
	Authorization Secret `yaml:"authorization" reload:"yes"`

	// Timeout of an authentication request.
	Timeout time.Duration `yaml:"timeout" min:"100ms" max:"5s" reload:"yes"`

	// PEM file with the CA certificates that verify the service's certificate. Unset: the system's
	// CA certificates.
	CA string `yaml:"ca" reload:"yes" file:"yes"`

	// Encoding of the body of a POST request: a JSON object (json) or an HTML form (form).
	Encoding string `yaml:"encoding" one:"json|form" reload:"yes"`

	// Format of the response. emqx: as described for url. status, json and text: the response modes
	// of mosquitto-go-auth, which approve with the status alone, with {"ok": true} and with the
	// body ok.
	Response string `yaml:"response" one:"emqx|status|json|text" reload:"yes"`

	// HTTP headers, as a mapping from names to values, such as {X-Site: north}. Values can contain
	// the same placeholders as fields.
	Headers SecretPairs `yaml:"headers" pairs:"yes" reload:"yes"`

	// HTTP headers with secret values, as a mapping from names to files, such as {X-Api-Key:
	// auth.key}. The first line of the file is the value. Reloaded on SIGHUP.
	HeaderFiles []string `yaml:"header_files" pairs:"yes" reload:"yes" file:"yes"`

	// Maximum number of concurrent requests from this node. Further clients wait.
	MaxConcurrency int `yaml:"max_concurrency" min:"1" max:"1000" reload:"yes"`

	// URL that is called with the field username after a successful login, as by
	// mosquitto-go-auth. If it approves, the client is a superuser. Unset: no second request.
	SuperuserURL URL `yaml:"superuser_url" reload:"yes"`
}

// Authorization holds the settings of the access.authorization section.
type Authorization struct {
	// Order in which the sources of permissions are consulted: rules (access.rules), postgresql and
	// http. The first source that allows or denies an operation decides. Sources that are not
	// configured are skipped.
	Order []string `yaml:"order" reload:"yes"`

	// Decision if no source allows or denies an operation. The value allow requires the source
	// postgresql or http.
	NoMatch string `yaml:"no_match" one:"deny|allow" reload:"yes"`

	// Effect of a denied publish or subscription. reject: only the operation fails. disconnect: the
	// connection is also closed, with Not authorized (0x87).
	OnDenial string `yaml:"on_denial" one:"reject|disconnect" reload:"yes"`

	// HTTP authorization of each topic by an external service, compatible with EMQX.
	HTTP HTTPAuthorization `yaml:"http"`
}

// HTTPAuthorization holds the settings of the access.authorization.http section.
type HTTPAuthorization struct {
	// URL of the HTTP authorization service, which is called for publishes, subscriptions and wills
	// whose decision is not cached. The service responds with status 204 to allow the operation, or
	// with status 200 and a JSON object with the field result (allow, deny or ignore). While the
	// service is unavailable, the client waits. Unset: HTTP authorization is disabled.
	URL URL `yaml:"url" reload:"yes"`

	// HTTP method of the request. POST sends the fields in the body, and GET as query parameters.
	Method string `yaml:"method" one:"POST|GET" reload:"yes"`

	// Request fields, each as NAME=TEXT. TEXT can contain placeholders such as ${username},
	// ${tenant}, ${action} and ${topic}; docs/security/external-auth.md lists them all.
	Fields SecretPairs `yaml:"fields" reload:"yes"`

	// Timeout of an authorization request.
	Timeout time.Duration `yaml:"timeout" min:"100ms" max:"30s" reload:"yes"`

	// PEM file with the CA certificates that verify the service's certificate. Unset: the system's
	// CA certificates.
	CA string `yaml:"ca" reload:"yes" file:"yes"`

	// Encoding of the body of a POST request: a JSON object (json) or an HTML form (form).
	Encoding string `yaml:"encoding" one:"json|form" reload:"yes"`

	// Format of the response. emqx: as described for url. status, json and text: the response modes
	// of mosquitto-go-auth, which approve with the status alone, with {"ok": true} and with the
	// body ok.
	Response string `yaml:"response" one:"emqx|status|json|text" reload:"yes"`

	// HTTP headers, as a mapping from names to values, such as {X-Site: north}. Values can contain
	// the same placeholders as fields.
	Headers SecretPairs `yaml:"headers" pairs:"yes" reload:"yes"`

	// HTTP headers with secret values, as a mapping from names to files, such as {X-Api-Key:
	// auth.key}. The first line of the file is the value. Reloaded on SIGHUP.
	HeaderFiles []string `yaml:"header_files" pairs:"yes" reload:"yes" file:"yes"`

	// Maximum number of concurrent requests from this node. Further clients wait.
	MaxConcurrency int `yaml:"max_concurrency" min:"1" max:"1000" reload:"yes"`

	// Whether the service can allow filters with wildcards. Its approval covers every matching
	// topic. Set this to false if the service expects to be asked about each delivered message.
	Wildcards bool `yaml:"wildcards" reload:"yes"`

	// URL that is called with the field username before each request to url, as by
	// mosquitto-go-auth. If it approves, the operation is allowed, even with wildcards. Use it for
	// users that access.http does not authenticate. Unset: no such request.
	SuperuserURL URL `yaml:"superuser_url" reload:"yes"`
}

// PostgreSQLAccess holds the settings of the access.postgresql section.
type PostgreSQLAccess struct {
	// Connection URL, such as postgres://millrace@db.example.com/iot?sslmode=verify-full. Its
	// parameters are listed in docs/integrations/postgresql.md. Unset: PostgreSQL is not used for
	// access control.
	URL URL `yaml:"url" reload:"yes"`

	// File whose first line is the password of the database user. Reloaded on SIGHUP.
	PasswordFile string `yaml:"password_file" reload:"yes" file:"yes"`

	// Query that returns a user's column password_hash, and optionally salt, is_superuser, groups
	// and tenant. Placeholders such as ${username} are sent as bound parameters. Unset: the
	// database does not authenticate clients.
	UserQuery string `yaml:"user_query" reload:"yes"`

	// Query that returns true or a positive number if a user from user_query is a superuser.
	SuperuserQuery string `yaml:"superuser_query" reload:"yes"`

	// Query that returns a client's ACL rules in order, with the columns permission, action and
	// topic, and optionally qos and retain. For mosquitto-go-auth's tables, it returns one column
	// of allowed filters and uses ${acc}. Unset: the database does not authorize clients.
	ACLQuery string `yaml:"acl_query" reload:"yes"`

	// Algorithm of password hashes that are stored as hexadecimal digits, as by EMQX. The other
	// formats that docs/security/authentication.md lists need no setting.
	PasswordHash string `yaml:"password_hash" one:"auto|sha256|sha512|pbkdf2-sha1|pbkdf2-sha224|pbkdf2-sha256|pbkdf2-sha384|pbkdf2-sha512" reload:"yes"`

	// Whether sha256 and sha512 hash the column salt before the password, after it, or not at all.
	SaltPosition string `yaml:"salt_position" one:"prefix|suffix|disable" reload:"yes"`

	// Number of iterations if password_hash selects PBKDF2.
	Iterations int `yaml:"iterations" min:"1" max:"10000000" reload:"yes"`

	// Encoding of the salt within mosquitto-go-auth's PBKDF2 hashes.
	SaltEncoding string `yaml:"salt_encoding" one:"base64|utf-8" reload:"yes"`

	// Timeout of a query, including the time to connect.
	Timeout time.Duration `yaml:"timeout" min:"100ms" max:"5s" reload:"yes"`

	// Maximum number of connections, and so of concurrent queries, from this node.
	MaxConcurrency int `yaml:"max_concurrency" min:"1" max:"1000" reload:"yes"`
}

// AccessCache holds the settings of the access.cache section.
type AccessCache struct {
	// How long an authorization decision or a client's ACL rows are reused. Existing subscriptions
	// are checked again only at a reconnect and by `millrace access invalidate`. 0: no reuse.
	TTL time.Duration `yaml:"ttl" min:"0s" max:"24h" reload:"yes"`

	// How long a login response or a user's row is reused. An old password works for that long. 0:
	// only logins that are in progress at the same time share a request.
	LoginTTL time.Duration `yaml:"login_ttl" min:"0s" max:"24h" reload:"yes"`

	// Maximum number of cached decisions and rows on this node.
	MaxEntries int `yaml:"max_entries" min:"0" max:"100000000" reload:"yes"`
}
