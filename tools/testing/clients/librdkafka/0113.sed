# Closes all consumers of u_multiple_subscription_changes, and not only every second one. left-out.md says why.
/^    if (i & 1)$/d
