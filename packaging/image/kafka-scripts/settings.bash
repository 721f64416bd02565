# kafka-configs and kafka-acls.

kafka-configs() {
  parse bootstrap-controller= alter describe all entity-type= entity-name= entity-default add-config= add-config-file= delete-config= \
    topic= client= client-defaults user= user-defaults broker= broker-defaults broker-logger= ip= ip-defaults group= client-metrics=
  # Each entity is TYPE=NAME, or only the type for its default.
  local kinds=() entities=() kind at has_name=yes
  while option --entity-type; do kinds+=("${value%s}"); done
  for kind in "${kinds[@]}"; do
    value=
    option --entity-name --entity-default || has_name=
    entities+=("$kind${value:+=$value}")
  done
  for kind in topic client user broker ip group; do
    if option --$kind --$kind-defaults; then entities+=("$kind${value:+=$value}"); fi
  done
  local of_configs=() of_quotas=() user=
  for kind in "${entities[@]}"; do
    case $kind in
      topic=* | broker=* | group=*) of_configs+=("--$kind") ;;
      broker) of_configs+=(--brokers) ;;
      user=*) user=${kind#*=}; of_quotas+=("--$kind") ;;
      ip=*) of_quotas+=("--$kind") ;;
      client=*) of_quotas+=("--client-id=${kind#*=}") ;;
      user | ip | client) of_quotas+=("--default-${kind/client/client-id}") ;;
      topic) [ -z "$has_name" ] || refuse "topics have no default entity" ;;
      *) refuse "the entity type ${kind%%=*} is not supported without a name, or not at all" ;;
    esac
  done
  ((${#entities[@]} == 1 || (${#entities[@]} == 2 && ${#of_quotas[@]} == 2))) || refuse "give one entity, or a user and a client"
  if option --describe; then describe_configs; return; fi
  option --alter || refuse "give --alter or --describe"
  [ -n "$has_name" ] || refuse "--entity-name is missing"

  local list= settings=() deleted=() setting='^[[:space:]]*([^=,[:space:]]+)[[:space:]]*=(\[([^]]*)\]|([^,]*)),?(.*)$'
  if option --add-config; then list=$value; fi
  while [ -n "$list" ]; do
    [[ $list =~ $setting ]] || refuse "--add-config takes KEY=VALUE and KEY=[VALUE,VALUE], separated by commas"
    settings+=("${BASH_REMATCH[1]}=${BASH_REMATCH[3]}${BASH_REMATCH[4]}") list=${BASH_REMATCH[5]}
  done
  while option --delete-config; do IFS=', ' read -ra kinds <<<"$value"; deleted+=("${kinds[@]}"); done
  connect
  ((${#settings[@]} + ${#deleted[@]})) || refuse "give --add-config or --delete-config"
  if [ ${#of_configs[@]} -gt 0 ]; then
    [ ${#settings[@]} -eq 0 ] || flowstone configs set "${of_configs[@]}" -- "${settings[@]}"
    [ ${#deleted[@]} -eq 0 ] || flowstone configs delete "${of_configs[@]}" -- "${deleted[@]}"
    return
  fi
  local credential='^(SCRAM-SHA-[0-9]+)=(iterations=([0-9]+),)?password=([^,]+)$'
  for setting in "${settings[@]}"; do
    if [[ -n $user && $setting =~ $credential ]]; then
      flowstone users set --mechanism "${BASH_REMATCH[1]}" --iterations "${BASH_REMATCH[3]:-4096}" -- "$user" <<<"${BASH_REMATCH[4]}"
    elif [[ $setting = SCRAM-* ]]; then
      refuse "a credential needs a user, and the form SCRAM-SHA-512=[iterations=4096,password=PASSWORD]"
    else
      flowstone quotas set "${of_quotas[@]}" -- "$setting"
    fi
  done
  for setting in "${deleted[@]}"; do
    if [[ -n $user && $setting = SCRAM-* ]]; then
      flowstone users delete --yes --mechanism "$setting" -- "$user"
    else
      flowstone quotas delete "${of_quotas[@]}" -- "$setting"
    fi
  done
}

describe_configs() {
  local topic
  pass_flag --all
  connect
  if [ ${#of_quotas[@]} -gt 0 ]; then
    [ -n "$has_name" ] || of_quotas=()
    flowstone quotas list "${of_quotas[@]}"
    if [[ -n $user || (${entities[*]} = user && -z $has_name) ]]; then
      flowstone users list | NAME=$user awk -F '  +' 'NR == 1 || ENVIRON["NAME"] == "" || $1 == ENVIRON["NAME"]'
    fi
  elif [ ${#of_configs[@]} -gt 0 ]; then
    [ -n "$has_name" ] || refuse "give --entity-name or --entity-default"
    flowstone configs describe "${of_configs[@]}" "${options[@]}"
  else
    find_topics . yes
    for topic in "${topics[@]}"; do echo "Topic $topic:"; flowstone configs describe "--topic=$topic" "${options[@]}"; done
  fi
}

kafka-acls() {
  parse bootstrap-controller= topic= cluster group= transactional-id= idempotent delegation-token= resource-pattern-type= add remove list \
    operation= allow-principal= deny-principal= principal= allow-host= deny-host= producer consumer force user-principal=
  local verb=() name side operations=() is_idempotent= allow=() deny=() allow_hosts=() deny_hosts=()
  for name in --topic --group --transactional-id --delegation-token; do pass $name; done
  pass --user-principal --token-owner; pass_flag --cluster
  if option --resource-pattern-type; then
    case ${value,,} in prefixed) options+=(--prefixed) ;; literal) ;; *) refuse "the pattern type $value is not supported" ;; esac
  fi
  if option --force; then verb=(--yes); fi
  if option --list; then pass --principal; connect; exec flowstone acls list "${options[@]}"; fi
  if option --add; then verb=(add); elif option --remove; then verb=(remove "${verb[@]}"); else refuse "give --add, --remove or --list"; fi
  [[ ${#options[@]} -gt 0 && ${options[0]} != --prefixed ]] || refuse "give a resource, such as --topic"
  while option --allow-principal; do allow+=("--principal=$value"); done
  while option --deny-principal; do deny+=("--principal=$value"); done
  while option --allow-host; do allow_hosts+=("--host=$value"); done
  while option --deny-host; do deny_hosts+=("--host=$value"); done
  while option --operation; do operations+=("--operation=$value"); done
  for name in producer consumer; do
    if option --$name; then operations+=("--role=$name"); fi
  done
  if option --idempotent; then is_idempotent=yes; fi
  ((${#allow[@]} + ${#deny[@]})) || [ "${verb[0]}" = remove ] || refuse "give --allow-principal or --deny-principal"
  connect
  if ((${#allow[@]} + ${#deny[@]} == 0)); then
    flowstone acls "${verb[@]}" "${options[@]}"
    flowstone acls "${verb[@]}" "${options[@]}" --deny
    return
  fi
  # Without these, `flowstone acls remove` would match every operation and every host.
  [ ${#allow[@]} -eq 0 ] || allow+=("${allow_hosts[@]:---host=*}")
  [ ${#deny[@]} -eq 0 ] || deny+=("${deny_hosts[@]:---host=*}" --deny)
  options+=("${operations[@]:---operation=All}")
  # A denial is in force before the permission that it limits, and until that is gone.
  for side in $([ "${verb[0]}" = add ] && echo deny allow || echo allow deny); do
    local -n principals=$side
    [ ${#principals[@]} -gt 0 ] || continue
    flowstone acls "${verb[@]}" "${options[@]}" "${principals[@]}"
    [ -z "$is_idempotent" ] || flowstone acls "${verb[@]}" --cluster --operation=IdempotentWrite "${principals[@]}"
  done
}
