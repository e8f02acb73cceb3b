use kvdb::portworx::*;
use std::collections::HashMap;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Volume {
    device: String,
    replicas: u32,
}

#[tokio::main]
async fn main() -> Result<()> {
    let options: HashMap<String, String> = HashMap::new();
    let kv = new(stores::mem::Name, "root/", &[], options.into(), None).await?;
    kv.put("foo", Value::json(&Volume { device: "sda".into(), replicas: 2 }), 0).await?;

    let mut volume = Volume::default();
    kv.get_val("foo", &mut volume).await?;
    assert_eq!(volume.replicas, 2);
    Ok(())
}
