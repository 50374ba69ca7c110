//! Enrolment and renewal over EST, with strongSwan and curl.

use revoq_credentials::limits::CSR_BYTES_MAX;
use revoq_credentials::pem;
use revoq_tests::InProcessTestCluster;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::{binary, run_with};
use tokio::process::Command;

use super::*;

struct EstCluster {
    lab: InProcessTestCluster,
    url: String,
}

impl EstCluster {
    async fn start() -> Result<EstCluster> {
        let mut lab = InProcessTestCluster::start(1, 1).await?;
        lab.cluster.stop_broker(0).await;
        lab.cluster.enable_est();
        lab.cluster.start_brokers().await?;
        let port = lab.cluster.broker(0)?.est_address().context("no EST listener")?.port();
        let est = EstCluster { lab, url: format!("https://localhost:{port}") };
        est.write("root.pem", &est.lab.bundle().authority)?;
        Ok(est)
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(std::fs::write(self.lab.directory().join(name), text)?)
    }

    async fn shell(&self, script: &str) -> Result<String> {
        let mut command = Command::new("bash");
        command.args(["-ec", &format!("revoqctl() {{ \"$0\" \"$@\"; }}\n{script}")]).arg(binary("revoqctl")?);
        command.env("REVOQ_CONTEXT", self.lab.bundle_path()).current_dir(self.lab.directory());
        let done = run_with(&mut command).await?;
        ensure!(done.code == 0, "{script}: {done:?}");
        Ok(done.out)
    }

    /// Returns the status code, followed by the error or by the certificates in PEM.
    async fn curl(&self, path: &str, options: &str) -> Result<String> {
        let curl = "curl -sS --ipv4 --noproxy '*' --cacert root.pem -o body -w '%{http_code} '";
        let decode = "base64 -d body | openssl pkcs7 -inform der -print_certs || cat body";
        self.shell(&format!("{curl} {options} {}/.well-known/est/{path}\n{decode}", self.url)).await
    }

    async fn post(&self, path: &str, csr: &str, options: &str) -> Result<String> {
        self.write("csr", csr)?;
        self.curl(path, &format!("--data-binary @csr {options}")).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strongswan_enrols_and_renews_as_in_the_manual() -> Result<()> {
    let est = EstCluster::start().await?;
    ctl(&est.lab, "renewal enable").await?;
    let script = example("pki --est")?.strip_prefix("EST=https://localhost:8443").context("another URL")?;
    est.shell(&format!("EST={}{script}", est.url.replace("localhost", "127.0.0.1"))).await?;
    let read = |name| std::fs::read_to_string(est.lab.directory().join(name));
    let first = LeafCertificate::from_pem(&read("cert.pem")?, &read("key.pem")?)?;
    let next = LeafCertificate::from_pem(&read("next-cert.pem")?, &read("next-key.pem")?)?;
    let old_session = connect(&est.lab, &first).await?.context("the enrolled certificate is rejected")?;
    let mut new_session = connect(&est.lab, &next).await?.context("the renewed certificate is rejected")?;
    old_session.ended().await?;
    new_session.ping().await?;
    est.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_renews_although_a_used_token_is_sent() -> Result<()> {
    let est = EstCluster::start().await?;
    let first = new_csr()?;
    ctl(&est.lab, "renewal enable").await?;
    let login = format!("--user pump:{}", ctl(&est.lab, "renewal token create pump").await?.trim());
    let both = format!("{login} --cert current.pem");
    let mut seen = Vec::new();
    for ((key, csr), options) in [(&first, &login), (&first, &both), (&first, &both), (&new_csr()?, &both)] {
        let response = est.post("simpleenroll", csr, options).await?;
        let issued = fingerprint(&LeafCertificate::from_pem(&response, key)?);
        ensure!(!seen.contains(&issued), "an earlier certificate is returned");
        ensure!(
            est.post("simpleenroll", csr, options).await? == response,
            "a retry gets another certificate"
        );
        est.write("current.pem", &(response + key))?;
        seen.push(issued);
    }
    ctl(&est.lab, &format!("certificate suspend {} --wait", seen[3])).await?;
    expect_text(&est.post("simpleenroll", &new_csr()?.1, &both).await?, "403 denied")?;
    est.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_enrols_one_key_in_its_own_tenant() -> Result<()> {
    let est = EstCluster::start().await?;
    let (key, csr) = new_csr()?;
    for line in ["tenant create acme", "authority create plant --tenant acme", "renewal enable --tenant acme"]
    {
        ctl(&est.lab, line).await?;
    }
    expect_text(&est.curl("cacerts", "").await?, "403 denied: tenant default has renewal disabled")?;
    expect_text(&est.curl("acme/cacerts", "").await?, "plant")?;
    let create = "renewal token create pump --tenant acme";
    let replaced = ctl(&est.lab, create).await?;
    let token = ctl(&est.lab, create).await?;
    let [replaced, login] = [&replaced, &token].map(|token| format!("--user pump:{}", token.trim()));
    for (path, body, options, expected) in [
        ("simpleenroll", &*csr, "", "401 "),
        ("simplereenroll", &csr, &login, "401 "),
        ("simpleenroll", &csr, &replaced, "403 denied: the enrolment token is unknown"),
        ("default/simpleenroll", &csr, &login, "403 denied: the device does not belong"),
        ("simpleenroll", "", &login, "400 invalid: csr"),
        ("simpleenroll", &format!("{csr:CSR_BYTES_MAX$} "), &login, "413 "),
        ("cacerts", "", "", "405 "),
        ("serverkeygen", "", "", "404 "),
    ] {
        expect_text(&est.post(path, body, options).await?, expected)?;
    }
    let response = est.post("simpleenroll", &csr, &login).await?;
    ensure!(response == est.post("acme/simpleenroll", &csr, &format!("{login} --tls-max 1.2")).await?);
    connect(&est.lab, &LeafCertificate::from_pem(&response, &key)?)
        .await?
        .context("the enrolled certificate is rejected")?;
    expect_text(&est.post("simpleenroll", &new_csr()?.1, &login).await?, "has already been used")?;
    let audit = ctl(&est.lab, "audit list --tenant acme --output json").await?;
    ensure!(audit.matches("\"enrol\"").count() == 1 && !audit.contains(token.trim()), "{audit}");
    est.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manufacturers_certificate_enrols_and_its_denials_reach_the_successor() -> Result<()> {
    let est = EstCluster::start().await?;
    let (key, csr) = new_csr()?;
    let lab = &est.lab;
    let maker = ExternalAuthority::root("Maker")?;
    let birth = maker.leaf("pump", 7)?;
    est.write("maker.pem", &maker.pem())?;
    let birth_key = pem::encode(pem::PRIVATE_KEY, birth.key.secret_der());
    est.write("birth.pem", &(pem::encode_certificates(&birth.chain) + &birth_key))?;
    let enrol = || est.post("simpleenroll", &csr, "--cert birth.pem");
    ctl(lab, "authority trust maker --certificate maker.pem --registration on-first-use").await?;
    ctl(lab, "renewal enable").await?;
    lab.fence(0, lab.status(0).await?.revision).await?;
    expect_text(&enrol().await?, "--accept-external")?;
    ctl(lab, "renewal enable --accept-external").await?;
    let new = LeafCertificate::from_pem(&enrol().await?, &key)?;

    ctl(lab, &format!("certificate suspend {} --wait", fingerprint(&birth))).await?;
    expect_text(&enrol().await?, "403 denied")?;
    ensure!(connect(lab, &new).await?.is_none(), "the successor of a suspended certificate is accepted");
    expect_text(&lab.revoqctl(&["certificate", "explain", &fingerprint(&new)]).await?.out, "predecessor")?;
    ctl(lab, &format!("certificate reactivate {} --wait", fingerprint(&birth))).await?;
    let mut session = connect(lab, &new).await?.context("the successor is rejected")?;
    wait_until_superseded(lab, &birth).await?;

    let advice = "certificate revoke --authority maker --issued-before now";
    ctl(lab, "authority revoke maker --reason superseded --yes --wait").await?;
    session.ping().await?;
    ctl(lab, &format!("{advice} --yes --wait")).await?;
    session.ended().await?;
    est.lab.cluster.shutdown().await;
    Ok(())
}

/// A manufacturer's root, its intermediate and two devices, with CRLs for one device and the intermediate.
const MANUFACTURER: &str = "
for name in maker line pump valve; do pki --gen --type ecdsa --size 256 --outform pem > $name.key; done
issue() { pki --issue --type priv --in $1.key --dn CN=$1 --cacert $2.pem --cakey $2.key $3 --outform pem > $1.pem; }
revoke() { pki --signcrl --cacert $2.pem --cakey $2.key --reason $3 --cert $1.pem > $2.crl; }
pki --self --ca --type priv --in maker.key --dn CN=maker --outform pem > maker.pem
issue line maker --ca
revoqctl authority trust maker --certificate maker.pem
for name in pump valve; do
  issue $name line
  cat $name.pem line.pem > $name.chain
  revoqctl certificate register $name $name.chain
done
revoke pump line affiliation-changed
revoke line maker ca-compromise
revoqctl renewal enable --accept-external
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crl_revokes_the_successors_of_a_leaf_and_of_an_intermediate() -> Result<()> {
    let est = EstCluster::start().await?;
    est.shell(MANUFACTURER).await?;
    let exchange = async |name: &str| {
        let (key, csr) = new_csr()?;
        let response =
            est.post("simplereenroll", &csr, &format!("--cert {name}.pem --key {name}.key")).await?;
        let session = connect(&est.lab, &LeafCertificate::from_pem(&response, &key)?)
            .await?
            .context("the successor is rejected")?;
        let old = est.shell(&format!("cat {name}.pem {name}.key")).await?;
        wait_until_superseded(&est.lab, &LeafCertificate::from_pem(&old, &old)?).await.map(|()| session)
    };
    let pump = exchange("pump").await?;
    let mut valve = exchange("valve").await?;
    ctl(&est.lab, "crl import line line.crl --wait").await?;
    pump.ended().await?;
    valve.ping().await?;
    ctl(&est.lab, "crl import maker maker.crl --wait").await?;
    valve.ended().await?;
    est.lab.cluster.shutdown().await;
    Ok(())
}
