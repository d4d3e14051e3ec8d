version: 2

updates:
  - package-ecosystem: cargo
    # The tenant service depends on our crates by path, so its lock file changes with the workspace's manifest.
    directories: [/, /examples/tenant_service, /checks/public-api]
    schedule:
      interval: weekly
    cooldown:
      default-days: 7
    groups:
      # These share their traits, so they are updated together.
      rustcrypto:
        patterns: [hmac, p12-keystore, pbkdf2, pkcs8, sha2, x509-cert]
      compatible:
        update-types: [minor, patch]
    ignore:
      # Its version must match the compiler in `checks/public-api/check`.
      - dependency-name: public-api

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]

  - package-ecosystem: pip
    directory: /.ci
    schedule:
      interval: monthly
    groups:
      linters:
        patterns: ["*"]

  - package-ecosystem: gomod
    directory: /checks/interop/linearizability/checker
    schedule:
      interval: monthly
