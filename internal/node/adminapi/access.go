package adminapi

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/internal/access/users"
)

// AccessInfo describes the sources of users and permissions.
type AccessInfo struct {
	Users    string `json:"users" doc:"Name of the password file, or empty. Users can also be created through the API."`
	Rules    string `json:"rules" doc:"Name of the ACL file, or empty if there are no rules."`
	External bool   `json:"external,omitempty" doc:"Whether an HTTP service or PostgreSQL also authorizes clients."`
}

// ReloadReport describes the result of a reload on one node.
type ReloadReport struct {
	Node            string            `json:"node"`
	Applied         []string          `json:"applied,omitempty" doc:"Changed settings that are now in effect."`
	RestartRequired []string          `json:"restart_required,omitempty" doc:"Changed settings that keep their old value until the node restarts."`
	Unapplied       []string          `json:"unapplied,omitempty" doc:"Cluster settings that were edited in the node's own configuration, and are not in effect. A reload in a cluster does not apply them."`
	Invalid         string            `json:"invalid,omitempty" doc:"Errors in those settings."`
	Unavailable     map[string]string `json:"unavailable,omitempty" doc:"Features that lack a secret or file on this node, each with the error."`
	Certificates    []string          `json:"certificates,omitempty" doc:"Listeners whose certificates were reloaded."`
	KeptConnections int               `json:"kept_connections,omitempty" doc:"Number of connections that stay open, although the password file has a new password for their user."`
	Error           string            `json:"error,omitempty" doc:"Reason why the reload failed on this node."`
}

// UnavailableError returns the errors of r.Unavailable, or nil.
func (r *ReloadReport) UnavailableError() error {
	var errs []error
	for _, feature := range slices.Sorted(maps.Keys(r.Unavailable)) {
		errs = append(errs, errors.New(r.Unavailable[feature]))
	}
	return errors.Join(errs...)
}

// Reloaded is the response to a reload request.
type Reloaded struct {
	Status  string         `json:"status" enum:"reloaded,restart_required,unapplied,incomplete" doc:"Result of the reload. 'restart_required': some changed settings take effect only after a restart. 'unapplied': a file has cluster settings that need 'millrace config apply'. 'incomplete': a node failed to reload, lacks a secret or file, or did not respond."`
	Nodes   []ReloadReport `json:"nodes"`
	Missing []string       `json:"missing,omitempty" doc:"Cluster nodes that did not respond. They may not have reloaded."`
}

// Invalidated is the response to an Invalidation.
type Invalidated struct {
	Nodes   []string `json:"nodes" doc:"Nodes that have discarded the answers."`
	Pending []string `json:"pending,omitempty" doc:"Nodes that are still rechecking clients."`
	Missing []string `json:"missing,omitempty" doc:"Cluster nodes that did not respond. They discard all answers when they catch up."`
}

// Account is a user.
type Account struct {
	Name      string   `json:"name"`
	Groups    []string `json:"groups"`
	Superuser bool     `json:"superuser" doc:"Whether the user bypasses all ACL rules."`
	Tenant    string   `json:"tenant,omitempty" doc:"Tenant of the user's clients, or * for all tenants. Omitted if the settings decide."`
	Source    string   `json:"source" enum:"file,api" doc:"Where the user is defined. The API cannot change a user of the password file."`
	Version   string   `json:"version,omitempty" doc:"Version of the other fields, for a conditional update. Omitted in lists."`
}

// DescribeUser converts a user to its API form.
func DescribeUser(u *users.User) Account {
	source := "api"
	if u.IsFromFile {
		source = "file"
	}
	return Account{Name: u.Name, Groups: append([]string{}, u.Groups...), Superuser: u.Superuser, Tenant: u.Tenant, Source: source}
}

// Imported is the result of an import of users.
type Imported struct {
	Changed   int           `json:"changed" doc:"Number of users that were created, updated or removed."`
	Passwords []Credentials `json:"passwords,omitempty" doc:"The generated passwords. They cannot be recovered later."`
	AffectedConnections
}

// DescribeImport returns the result of a batch that has been applied.
func DescribeImport(b *users.Batch) Imported {
	out := Imported{Changed: len(b.Rows)}
	for i := range b.Rows {
		if row := &b.Rows[i]; row.Generated != "" {
			out.Passwords = append(out.Passwords, Credentials{row.Name, row.Generated})
		}
	}
	return out
}

// AccountChange is a request to create or change a user.
type AccountChange struct {
	Password  string   `json:"password,omitempty" doc:"Password. Required for a new user. Omit it to keep the current password."`
	Groups    []string `json:"groups,omitempty"`
	Superuser bool     `json:"superuser,omitempty"`
	Tenant    *string  `json:"tenant,omitempty" doc:"Tenant, * for all tenants, or - to let the settings decide. Omit it to keep the current tenant."`
}

// RuleFile is the path and content of the ACL file.
type RuleFile struct {
	Path     string `json:"path"`
	Text     string `json:"text"`
	ReadOnly bool   `json:"read_only,omitempty" doc:"Whether only an edit of the file can change the rules."`
	Version  string `json:"version" doc:"Version of the file content. Send it with an update so that concurrent changes are detected."`
}

// RuleChange is a request to replace the content of the ACL file.
type RuleChange struct {
	Text    string `json:"text"`
	Version string `json:"version" doc:"Version of the content being replaced. The request fails if the file has changed since. Omit it for the first rules."`
	Confirm bool   `json:"confirm,omitempty" doc:"Must be true, because every change of the ACL rules needs a confirmation."`
}

// Verdict is the result of a permission test.
type Verdict struct {
	Allowed  bool   `json:"allowed"`
	Partial  bool   `json:"part" doc:"True if the client is allowed to receive messages on some, but not all, of the topics that the filter matches."`
	Rule     string `json:"rule,omitempty" doc:"Location of the deciding rule, as FILE:LINE."`
	Why      string `json:"why"`
	Login    string `json:"login,omitempty" enum:"yes,no,unknown" doc:"Whether the client could log in, given the right credentials. 'allowed' does not depend on it."`
	LoginWhy string `json:"login_why,omitempty" doc:"Reason why 'login' is not yes."`
}

// APIKey describes a named bearer token.
type APIKey struct {
	Name    string   `json:"name"`
	Role    string   `json:"role" enum:"viewer,operator,admin,user,provisioner"`
	User    string   `json:"user,omitempty" doc:"User as whom the key acts."`
	Groups  []string `json:"groups,omitempty" doc:"Groups whose users the key provisions."`
	Prefix  string   `json:"user_prefix,omitempty" doc:"Prefix of the usernames that the key provisions."`
	Tenant  string   `json:"tenant,omitempty" doc:"Tenant to which the key is limited."`
	By      string   `json:"by" doc:"Caller who created the key."`
	Created string   `json:"created" format:"date-time"`
	Expires string   `json:"expires,omitempty" format:"date-time" doc:"Time when the key stops working. Omitted if it does not expire."`
	Token   string   `json:"token,omitempty" doc:"The secret. It is returned only when the key is created, and cannot be recovered."`
}

// NewAPIKey is the body of a request to create an API key.
type NewAPIKey struct {
	Role     string      `json:"role" enum:"viewer,operator,admin,user,provisioner" doc:"A key with the role 'user' publishes and reads as a user does over MQTT. One with the role 'provisioner' only manages users."`
	User     string      `json:"user,omitempty" doc:"For the role 'user': the built-in user as whom the key acts."`
	Groups   []string    `json:"groups,omitempty" doc:"For the role 'provisioner': the groups that its users may have. Each of them must have at least one."`
	Prefix   string      `json:"user_prefix,omitempty" doc:"For the role 'provisioner': the prefix of its usernames. Without one, the key cannot create users if clients also log in with tokens, certificates or an external service."`
	Tenant   TenantField `json:"tenant,omitempty" doc:"Limit the key to this tenant, and to the operations that docs/security/tenants.md lists."`
	Duration string      `json:"duration,omitempty" doc:"Lifetime of the key, such as 90d. Omit it for a key that does not expire."`
}

// Deed is an audit log entry. It records a request that made or attempted a change.
type Deed struct {
	Time    string `json:"time" format:"date-time"`
	Who     string `json:"who" doc:"Identity of the caller: the name of a logged-in user, 'key NAME' for an API key, or the name of the setting that holds the token, such as admin.token. The value 'local' means that the request came from the node's own machine and had no token."`
	Role    string `json:"role"`
	Address string `json:"address"`
	Method  string `json:"method"`
	Path    string `json:"path"`
	Details string `json:"details,omitempty" doc:"What the request changed, if its path does not say, as KEY=VALUE pairs."`
	Status  int    `json:"status" doc:"HTTP status of the response. 400 or higher means that the request failed."`
	Node    string `json:"node,omitempty" doc:"Node that received the request. Only set in a cluster."`
}

// Ban keeps a client ID, a user or an address range from connecting to any node.
type Ban struct {
	Kind    string `json:"kind" enum:"client,user,address"`
	Value   string `json:"value" doc:"Client ID, user name, or network in CIDR notation."`
	Reason  string `json:"reason,omitempty"`
	By      string `json:"by" doc:"Caller who created the ban. For an automatic ban, the value is 'limits.flapping_connects'."`
	Created string `json:"created" format:"date-time"`
	Expires string `json:"expires,omitempty" format:"date-time" doc:"Time when the ban ends. Omitted for a permanent ban."`
	Purge   bool   `json:"purge,omitempty" doc:"Whether the messages of the matching clients were deleted."`
}

// NewBan is the body of a request to create a ban.
type NewBan struct {
	Duration string `json:"duration,omitempty" doc:"Duration of the ban, such as 30m or 7d. Omit it for a permanent ban."`
	Reason   string `json:"reason,omitempty" doc:"Note for other operators, up to 200 bytes. Clients do not see it."`
	Purge    bool   `json:"purge,omitempty" doc:"Also delete the retained messages that the matching clients have published, and their messages that are queued in sessions. Messages in durable queues and in the history stay."`
	Force    bool   `json:"force,omitempty" doc:"Ban a client ID even if only tenants have a client with that ID. The ban does not apply to those clients."`
}

// Me is the caller's own identity and role.
type Me struct {
	Name   string `json:"name,omitempty" doc:"Name of the caller: a user name, 'key NAME' for an API key, or the name of the setting that holds the token, such as admin.token. Omitted if the 'by' field is 'local'."`
	Role   string `json:"role" enum:"viewer,operator,admin,user,provisioner"`
	User   string `json:"user,omitempty" doc:"User as whom the key acts."`
	Client string `json:"client,omitempty" doc:"Client ID with which the key acts as that user on this node."`
	Tenant string `json:"tenant,omitempty" doc:"Tenant to which the caller is limited."`
	By     string `json:"by" enum:"token,key,login,local" doc:"How the caller was authenticated. The value 'local' means that the request was sent on the node's own machine by root or by the operating system user that runs the node."`
}

// Credentials is the body of a login request.
type Credentials struct {
	User     string `json:"user"`
	Password string `json:"password"`
}

// LoggedIn is the response to a login, with the token for further requests.
type LoggedIn struct {
	Token   string `json:"token" doc:"Login token. Send it in the header Authorization: Bearer TOKEN."`
	Role    string `json:"role" enum:"viewer,operator,admin"`
	Expires string `json:"expires" format:"date-time"`
}

// LoginWays lists the available login methods.
type LoginWays struct {
	SingleSignOn bool `json:"single_sign_on" doc:"Whether single sign-on is available. If so, send the browser to /api/v1/sign-on; after the user logs in, the browser is redirected to the dashboard."`
}

// AffectedConnections counts the connections of the users that a change concerns.
type AffectedConnections struct {
	Closed int `json:"closed_connections,omitempty" doc:"Number of connections that the change has closed, not counting those on nodes that did not respond."`
	Kept   int `json:"kept_connections,omitempty" doc:"Number of connections that stay open, although their user has a new password."`
}

// DescribeKeptConnections explains AffectedConnections.Kept.
func DescribeKeptConnections(count int) string {
	return fmt.Sprintf(`connections that stay open with a replaced password: %d; "millrace user passwd" closes those of a user`, count)
}

// MaxPurgedUsers is the maximum number of users in one request about their messages. It keeps one
// purge from displacing its own entries from the ban list.
const MaxPurgedUsers = 1000

// UserMessages describes the messages that some users have published.
type UserMessages struct {
	Queued     int  `json:"queued" doc:"Number of copies that wait in sessions, in backlogs, and in the queues and connectors that record the publisher."`
	Incomplete bool `json:"incomplete,omitempty" doc:"Whether there may be more, because a node did not respond or counting took too long."`
}
