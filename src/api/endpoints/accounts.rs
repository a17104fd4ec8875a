//! The endpoints for sessions, accounts, groups, identity providers, signing keys and the audit log.

use crate::api::endpoints::parameters::{parameter, repository};
use crate::api::types::{
    AccessChange, AccessCheck, AccessCheckQuery, AccessPlan, Account, AccountNetworks, Accounts,
    AuditLog, AuditLogQuery, Changed, ConsentQuery, CreatedAccount, DeviceAnswer, DeviceCode,
    DeviceRequest, GrantOf, Groups, KeyRotationQuery, Made, NewAccount, NewExpiry, NewGroup,
    NewPassword, Provider, ProviderOfAccount, ProviderRequest, ProviderTest, Providers,
    RevocationQuery, Rotation, Session, SignInChoices, SigningKeys, WhoAmI, WithEffects,
};
use crate::model::endpoint::{Access, Parameter, endpoints};

const PROVIDER: Parameter = parameter("Identity provider name", "corp");
const ACCOUNT: Parameter = parameter("Account name", "robot");
const ACCOUNT_OR_PROVIDER: Parameter = parameter(
    "Account name, or `provider:NAME` for all users of an identity provider",
    "robot",
);
const GROUP: Parameter = parameter("Group name", "devs");
const USER: Parameter = parameter("User name", "ann");

const MANAGE_ACCOUNT: Access = Access::Custom(
    "Users can manage their own access keys. A robot account requires the admin permission on all \
     of its repositories. Other accounts require `*:admin`.",
);
const SET_PASSWORD: Access =
    Access::Custom("Requires the `*:admin` permission, unless users change their own password.");
const LIMIT_ACCOUNT: Access = Access::Custom(
    "Requires the permission to manage the account. Without `*:admin`, the networks must lie within \
     those of the caller.",
);
const PLAN_CHANGE: Access = Access::Custom("Requires the permission to make the change.");
const READ_AUDIT: Access = Access::Custom(
    "Requires the `*:admin` permission. If the `delegate` policy includes `audit`, a prefix \
     administrator gets the entries about the prefix.",
);

endpoints! {
    GetWhoAmI: GET "/api/v1/whoami" {
        summary: "Get the caller's identity and permissions",
        access: Access::Authenticated,
        response: WhoAmI,
    }
    StartSession: POST "/api/v1/session" {
        summary: "Start a browser session; its cookie is accepted only with the `Roadstead-Console` header",
        access: Access::Authenticated,
        response: WhoAmI,
    }
    GetSession: GET "/api/v1/session" {
        summary: "Get the account of the current browser session",
        access: Access::Anyone,
        response: Session,
    }
    EndSession: DELETE "/api/v1/session" {
        summary: "Log out by clearing the session cookie",
        access: Access::Authenticated,
        response: WhoAmI,
    }

    ListSignInChoices: GET "/api/v1/sign-in" {
        summary: "List the identity providers available for sign-in",
        access: Access::Anyone,
        response: SignInChoices,
    }
    StartDeviceSignIn: POST "/api/v1/sign-in/{provider}/device" {
        summary: "Start a device sign-in and get the code to enter at the identity provider",
        access: Access::Anyone,
        path: { provider: PROVIDER },
        response: DeviceCode,
        errors: [403, 404],
    }
    PollDeviceSignIn: POST "/api/v1/sign-in/{provider}/token" {
        summary: "Poll for the result of a device sign-in",
        access: Access::Anyone,
        path: { provider: PROVIDER },
        body: DeviceRequest,
        response: DeviceAnswer,
        errors: [403, 404, 409],
    }

    ListAccounts: GET "/api/v1/accounts" {
        summary: "List accounts",
        access: Access::Authenticated,
        response: Accounts,
    }
    GetAccount: GET "/api/v1/accounts/{name}" {
        summary: "Get an account",
        access: Access::Authenticated,
        path: { name: ACCOUNT },
        response: Account,
        errors: [404],
    }
    CreateAccount: PUT "/api/v1/accounts/{name}" {
        summary: "Create an account",
        access: MANAGE_ACCOUNT,
        path: { name: ACCOUNT },
        body: NewAccount,
        response: CreatedAccount,
        errors: [409],
    }
    DeleteAccount: DELETE "/api/v1/accounts/{name}" {
        summary: "Delete an account",
        access: MANAGE_ACCOUNT,
        path: { name: ACCOUNT },
        response: Made,
        errors: [404],
    }
    SetPassword: PUT "/api/v1/accounts/{name}/password" {
        summary: "Set a user's password",
        access: SET_PASSWORD,
        path: { name: ACCOUNT },
        body: NewPassword,
        response: Made,
        errors: [404],
    }
    LinkAccount: PUT "/api/v1/accounts/{name}/provider" {
        summary: "Link an account to a user of an identity provider",
        access: Access::GlobalAdmin("user-link"),
        path: { name: ACCOUNT },
        body: ProviderOfAccount,
        response: Changed,
        errors: [404, 409],
    }
    UnlinkAccount: DELETE "/api/v1/accounts/{name}/provider" {
        summary: "Unlink an account from its identity provider",
        access: Access::GlobalAdmin("user-link"),
        path: { name: ACCOUNT },
        response: Changed,
        errors: [404, 409],
    }
    ExtendAccount: PUT "/api/v1/accounts/{name}/expiry" {
        summary: "Postpone the expiry of a robot account",
        access: MANAGE_ACCOUNT,
        path: { name: ACCOUNT },
        query: ConsentQuery,
        body: NewExpiry,
        response: Changed,
        errors: [404, 409],
    }
    RotateSecret: POST "/api/v1/accounts/{name}/rotate" {
        summary: "Rotate an account's secret",
        access: MANAGE_ACCOUNT,
        path: { name: ACCOUNT },
        body: Rotation,
        response: Made,
        errors: [404, 409],
    }
    LimitAccount: PUT "/api/v1/accounts/{name}/networks" {
        summary: "Set the networks from which an account may be used",
        access: LIMIT_ACCOUNT,
        path: { name: ACCOUNT_OR_PROVIDER },
        query: ConsentQuery,
        body: AccountNetworks,
        response: WithEffects<Changed>,
        errors: [404, 409],
    }

    ListGroups: GET "/api/v1/groups" {
        summary: "List groups",
        access: Access::Authenticated,
        response: Groups,
    }
    CreateGroup: PUT "/api/v1/groups/{name}" {
        summary: "Create a group",
        access: Access::GlobalAdmin("group-add"),
        path: { name: GROUP },
        body: NewGroup,
        response: Changed,
        errors: [409],
    }
    DeleteGroup: DELETE "/api/v1/groups/{name}" {
        summary: "Delete a group",
        access: Access::GlobalAdmin("group-remove"),
        path: { name: GROUP },
        response: Changed,
        errors: [404],
    }
    GrantToGroup: PUT "/api/v1/groups/{name}/grants" {
        summary: "Grant permissions to a group",
        access: Access::AnyAdmin("grant-add"),
        path: { name: GROUP },
        query: ConsentQuery,
        body: GrantOf,
        response: Changed,
        errors: [404, 409],
    }
    RevokeFromGroup: DELETE "/api/v1/groups/{name}/grants" {
        summary: "Revoke a group's grant",
        access: Access::AnyAdmin("grant-remove"),
        path: { name: GROUP },
        query: RevocationQuery,
        response: Changed,
        errors: [404],
    }
    GrantToAccount: PUT "/api/v1/accounts/{name}/grants" {
        summary: "Grant permissions to an account",
        access: Access::AnyAdmin("grant-add"),
        path: { name: ACCOUNT },
        query: ConsentQuery,
        body: GrantOf,
        response: Changed,
        errors: [404, 409],
    }
    RevokeFromAccount: DELETE "/api/v1/accounts/{name}/grants" {
        summary: "Revoke an account's grant",
        access: Access::AnyAdmin("grant-remove"),
        path: { name: ACCOUNT },
        query: RevocationQuery,
        response: Changed,
        errors: [404],
    }
    AddGroupMember: PUT "/api/v1/groups/{name}/members/{account}" {
        summary: "Add a user to a group",
        access: Access::AnyAdmin("group-join"),
        path: { name: GROUP, account: USER },
        response: Changed,
        errors: [404],
    }
    RemoveGroupMember: DELETE "/api/v1/groups/{name}/members/{account}" {
        summary: "Remove a user from a group",
        access: Access::AnyAdmin("group-leave"),
        path: { name: GROUP, account: USER },
        response: Changed,
        errors: [404],
    }

    CheckAccess: GET "/api/v1/access/{*name}" {
        summary: "List the accounts that have a permission on a repository",
        access: Access::Authenticated,
        path: { name: repository("team/app") },
        query: AccessCheckQuery,
        response: AccessCheck,
    }
    PlanAccessChange: POST "/api/v1/access-plan" {
        summary: "Show what a change of access would do, without making it",
        access: PLAN_CHANGE,
        body: AccessChange,
        response: AccessPlan,
        errors: [404, 409],
    }

    ListProviders: GET "/api/v1/providers" {
        summary: "List identity providers",
        access: Access::GlobalAdmin("provider-list"),
        response: Providers,
    }
    GetProvider: GET "/api/v1/providers/{name}" {
        summary: "Get an identity provider",
        access: Access::GlobalAdmin("provider-show"),
        path: { name: PROVIDER },
        response: Provider,
        errors: [404],
    }
    PutProvider: PUT "/api/v1/providers/{name}" {
        summary: "Add or update an identity provider",
        access: Access::GlobalAdmin("provider-set"),
        path: { name: PROVIDER },
        body: ProviderRequest,
        response: WithEffects<Provider>,
        errors: [409],
    }
    DeleteProvider: DELETE "/api/v1/providers/{name}" {
        summary: "Remove an identity provider",
        access: Access::GlobalAdmin("provider-remove"),
        path: { name: PROVIDER },
        response: Changed,
        errors: [404, 409],
    }
    TestProvider: POST "/api/v1/providers/{name}/test" {
        summary: "Test that an identity provider is reachable and supports sign-in",
        access: Access::GlobalAdmin("provider-test"),
        path: { name: PROVIDER },
        response: ProviderTest,
        errors: [404],
    }

    ListSigningKeys: GET "/api/v1/signing-keys" {
        summary: "List token signing keys",
        access: Access::GlobalAdmin("signing-key-list"),
        response: SigningKeys,
    }
    RotateSigningKey: POST "/api/v1/signing-keys" {
        summary: "Rotate the token signing key",
        access: Access::GlobalAdmin("signing-key-rotate"),
        query: KeyRotationQuery,
        response: SigningKeys,
    }

    GetAuditLog: GET "/api/v1/audit" {
        summary: "Get the merged audit logs of all nodes",
        access: READ_AUDIT,
        query: AuditLogQuery,
        response: AuditLog,
    }
}
