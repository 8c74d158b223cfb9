// Package adminauth keeps who may use the admin API, and what they have done: roles, API keys,
// login sessions and the audit log. Package admin applies them to HTTP requests, and asks the other
// nodes for their logins and audit entries.
package adminauth
